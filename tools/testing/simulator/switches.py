"""Puts all mutants into one source tree, each behind a switch.

The body of a function or constant with mutants becomes a `match` with one copy for each, and the original. The environment chooses at run time.
The patterns rely on rustfmt's layout.
"""

import re
from collections import defaultdict
from pathlib import Path
from typing import Any

Mutant = dict[str, Any]

# The number of the chosen mutant, from 1. With 0, the program is the product.
VARIABLE = "FLOWSTONE_MUTANT"
# Added to each crate with a mutant. Most of them are `no_std`.
CHOICE = f"""
#[allow(warnings)]
mod mutant {{
    extern crate std;
    pub(crate) use self::std::sync::LazyLock;
    pub(crate) static CHOSEN: LazyLock<u32> = LazyLock::new(|| self::std::env::var("{VARIABLE}").unwrap().parse().unwrap());
}}
"""
CHOSEN = "*crate::mutant::CHOSEN"
FUNCTION = re.compile(
    r"^(?P<head>(?P<indent> *)(?:pub\S* |const |async |unsafe )*fn (?P<name>\w+)(?:[^{;]|;(?=\ ))*\{)(?P<body>\n.*?^)(?P=indent)\}$", re.M | re.S
)
CONSTANT = re.compile(r"^(?P<public>pub\S* |)const (?P<name>\w+): (?P<type>[^=]+) =(?P<body>[^\n]*[(\[{]\n.*?^[)\]}]+|[^\n]*?|\n.*?);(?=$| +//)", re.M | re.S)


class MutantError(Exception):
    """An entry of mutants.toml does not fit the code."""


class Source:
    """One Rust file, and the changed copies of its bodies."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.items = sorted([*FUNCTION.finditer(text), *CONSTANT.finditer(text)], key=lambda item: item.start())
        self.copies: dict[re.Match[str], dict[str, str]] = defaultdict(dict)
        self.in_place: list[tuple[str, str]] = []

    def add(self, number: int, name: str, find: str, replace: str) -> None:
        if (count := self.text.count(find)) != 1:
            raise MutantError(f"{name}: its file has this text {count} times, not once: {find!r}")
        if "IS_MUTANT" in replace:
            self.in_place.append((find, replace.replace("IS_MUTANT", f"({CHOSEN} == {number})")))
            return
        item = next((item for item in self.items if find in item["body"]), None)
        if item is None or (item.re is FUNCTION and re.search(r"\) -> [^)]*\bimpl ", item["head"])):
            raise MutantError(f"{name}: its text is not in a body that can be copied, so `replace` needs IS_MUTANT")
        arm = f"// {name}\n{number}"
        self.copies[item][arm] = self.copies[item].get(arm, item["body"]).replace(find, replace)

    def switched(self) -> str:
        """A constant with a mutant becomes a static, and a `const fn` a plain function. So do those that are computed from them."""
        text, changed = self.text, {item["name"] for item in self.copies if is_constant(item)}
        for item in reversed(self.items):
            if item in self.copies or (is_constant(item) and changed & set(re.findall(r"\w+", item["body"]))):
                text = text[: item.start()] + switch(item, self.copies[item]) + text[item.end() :]
        for find, replace in self.in_place:
            text = text.replace(find, replace)
        return text


def is_constant(item: re.Match[str]) -> bool:
    return item.re is CONSTANT or "const fn " in item["head"]


def switch(item: re.Match[str], copies: dict[str, str]) -> str:
    arms = "".join(f"{arm} => {{{body}}}\n" for arm, body in (copies | {"_": item["body"]}).items())
    body = f"\nmatch {CHOSEN} {{\n{arms}}}\n"
    if item.re is FUNCTION:
        return f"#[allow(warnings)]\n{item['head'].replace('const fn ', 'fn ')}{body}}}"
    lazy, kind = "crate::mutant::LazyLock", re.sub(r"&(?!')", "&'static ", item["type"])
    return f"#[allow(warnings)]\n{item['public']}static {item['name']}: {lazy}<{kind}> = {lazy}::new(|| -> {kind} {{{body}}});"


def with_switches(mutants: list[Mutant], repo: Path) -> dict[str, str]:
    """The new text of each file that changes."""
    sources: dict[str, Source] = {}
    for number, mutant in enumerate(mutants, 1):
        for edit in mutant.get("edits") or [mutant]:
            file = edit.get("file") or mutant["file"]
            if file not in sources:
                sources[file] = Source((repo / file).read_text() if (repo / file).is_file() else "")
            sources[file].add(number, mutant["name"], edit["find"], edit["replace"])
    texts = {file: source.switched() for file, source in sources.items()}
    for root in {f"{file.partition('/src/')[0]}/src/lib.rs" for file in sources}:
        texts[root] = (texts.get(root) or (repo / root).read_text()) + CHOICE
    return texts
