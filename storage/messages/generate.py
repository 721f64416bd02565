"""Writes src/generated/ from the message definitions in a jar of kafka-clients: `make messages`.

Each row of the API table gets a file, unless its request is declared by hand in src/. Only names, types, versions and defaults are taken.
Afterwards, the APIs and versions that Kafka has and the table lacks are printed.
"""

import json
import re
import sys
import zipfile
from pathlib import Path
from typing import Any

Definition = dict[str, Any]

SOURCE = Path(__file__).resolve().parent / "src"
GENERATED = SOURCE / "generated"
TABLE = SOURCE.parents[2] / "node" / "protocol" / "wire" / "src" / "table.rs"

TYPES = {
    "bool": "bool",
    "int8": "i8",
    "int16": "i16",
    "uint16": "u16",
    "int32": "i32",
    "int64": "i64",
    "float64": "f64",
    "uuid": "Uuid",
    "string": "StrBytes",
    "bytes": "Bytes",
    "records": "Bytes",
}
LIMITS = {-(2**31): "i32::MIN", 2**31 - 1: "i32::MAX", 2**63 - 1: "i64::MAX"}
# Field names that Rust reserves.
KEYWORDS = {"match": "match_name"}
# Strings that no handler repeats for the array elements after them, so they do not count as names.
LONG_TEXTS = {"SubscribedTopicRegex"}


def snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()


def versions(text: str) -> range:
    """Reads `3`, `3-5` and `3+`."""
    first, _, last = text.replace("+", "-32767").partition("-")
    return range(int(first), int(last or first) + 1)


def stable_versions(request: Definition) -> range:
    valid = versions(request["validVersions"])
    return valid[:-1] if request.get("latestVersionUnstable") else valid


def rust_type(field: Definition) -> str:
    element, entity = field["type"].removeprefix("[]"), field.get("entityType")
    name = entity[0].upper() + entity[1:] if entity else TYPES.get(element, element)
    return f"Vec<{name}>" if field["type"].startswith("[]") else str(name)


def default(field: Definition) -> str | None:
    """The default, unless it is that of the Rust type."""
    value = str(field.get("default", ""))
    if "nullableVersions" in field:
        assert value in ("", "null"), field
        return None if value else f"Some({rust_type(field).partition('<')[0]}::default())"
    if value.lower() in ("", "0", "false"):
        return None
    if field["type"] == "bool":
        return "true"
    number = LIMITS.get(int(value, 0), f"{int(value, 0):_}")
    return f"{rust_type(field)}({number})" if "entityType" in field else number


def declare_field(field: Definition, own: range, outer: range) -> str:
    """`own` has the versions of the field, and `outer` those of its struct. A field that is nullable in one version takes null in all."""
    is_partial = own != outer
    calls = {
        f"since({own[0]})": own[0] > outer[0],
        f"until({own[-1]})": own[-1] < outer[-1],
        f"tag({field.get('tag')})": "tag" in field,
        "ignorable()": is_partial and (str(field.get("ignorable")).lower() == "true" or "tag" in field),
        "long_text()": field["name"] in LONG_TEXTS,
    }
    spec, value = ".".join(call for call, applies in calls.items() if applies), default(field)
    kind = f"Option<{rust_type(field)}>" if "nullableVersions" in field else rust_type(field)
    name = snake_case(field["name"])
    return f"{KEYWORDS.get(name, name)}: {kind}{f' [{spec}]' if spec else ''}{f' = {value}' if value else ''},"


def declare_struct(head: str, fields: list[Definition], outer: range) -> list[str]:
    """The lines of a struct, and of the structs that are defined within it."""
    lines, nested = [], []
    for field in fields:
        told = versions(field.get("versions") or field["taggedVersions"])
        if own := range(max(told.start, outer.start), min(told.stop, outer.stop)):
            lines.append("    " + declare_field(field, own, outer))
            if "fields" in field:
                nested += declare_struct(f"struct {field['type'].removeprefix('[]')}", field["fields"], own)
    return [head + " {", *lines, "}", *nested]


def declare_message(message: Definition, valid: range) -> str:
    flexible = message["flexibleVersions"].replace("none", "never").removesuffix("+")
    head = f"message {message['name']} = {message['apiKey']}, versions {valid[0]}..={valid[-1]}, flexible {flexible}"
    lines = declare_struct(head, message["fields"], valid)
    for common in message.get("commonStructs", []):
        lines += declare_struct(f"struct {common['name']}", common["fields"], valid)
    return "".join(f"    {line}\n" for line in lines)


def main(jar: Path) -> None:
    with zipfile.ZipFile(jar) as archive:
        texts = [archive.read(name).decode() for name in archive.namelist() if name.endswith(("Request.json", "Response.json"))]
    messages = {message["name"]: message for message in (json.loads(re.sub(r"(?m)^\s*//.*", "", text)) for text in texts)}
    served = {name: int(highest) for name, highest in re.findall(r"(?m)^    \d+ (\w+) \d+\.\.=(\d+),", TABLE.read_text())}
    by_hand = "".join(file.read_text() for file in SOURCE.rglob("*.rs") if file.parent != GENERATED)
    apis = sorted((api for api in served if f"message {api}Request " not in by_hand), key=snake_case)

    listed = "".join(f"    {snake_case(api)},\n" for api in apis)
    files = {"mod.rs": f"//! Written by `make messages` from {jar.stem}. Do not edit.\n\napis! {{\n{listed}}}\n"}
    for api in apis:
        request, response = messages[f"{api}Request"], messages[f"{api}Response"]
        bodies = [f"\nmessage! {{\n{declare_message(message, stable_versions(request))}}}\n" for message in (request, response)]
        files[f"{snake_case(api)}.rs"] = f"//! {api}. Written by `make messages`. Do not edit.\n{''.join(bodies)}"
    for file in GENERATED.glob("*.rs"):
        file.unlink()
    for name, text in files.items():
        (GENERATED / name).write_text(text)

    for name, request in sorted(messages.items()):
        api = name.removesuffix("Request")
        if "broker" in request.get("listeners", []) and (valid := stable_versions(request)) and served.get(api) != valid[-1]:
            print(f"{api}: Kafka's highest version is {valid[-1]}, and the API table has {served.get(api, 'no row')}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
