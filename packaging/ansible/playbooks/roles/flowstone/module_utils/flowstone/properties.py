"""Java's properties files, as a node reads them."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Mapping

# A comment, or a line with its continuations.
LINE = re.compile(r"[ \t\f]*[#!][^\r\n]*(?:\r\n|\r|\n)?|(?:[^\\\r\n]|\\\r\n|\\.|\\\Z)*(?:\r\n|\r|\n)?", re.DOTALL)
ENTRY = re.compile(r"((?:[^\\=: \t\f]|\\.)*)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def decode(data: bytes) -> str:
    """UTF-8 if that is valid, and else ISO 8859-1. A byte order mark is removed, and may indicate UTF-16."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", errors="replace")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("latin-1")


def parse(text: str) -> dict[str, str]:
    """The keys of a file. The last line of a key counts."""
    return {key: value for _, key, value in lines(text) if key}


def edit(text: str, changes: Mapping[str, str | None]) -> str:
    """The file with these values. None removes a key. All other lines stay as they are."""
    old = parse(text)
    left = {key: value for key, value in changes.items() if (old[key].strip() if key in old else None) != value}
    changed = set(left)
    kept = []
    for source, key, _ in lines(text):
        if key not in changed:
            kept.append(source)
        elif (value := left.pop(key, None)) is not None:
            kept.append(line(key, value))
    added = "".join(line(key, value) for key, value in left.items() if value is not None)
    result = "".join(kept)
    # The empty line also ends a last line that has a backslash.
    return f"{result.rstrip(chr(10))}\n\n{added}" if added else result


def line(key: str, value: str) -> str:
    """One line in ASCII, which Kafka and Flowstone read alike."""
    escaped = value.replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r")
    return in_ascii(f"{key}={escaped}\n")


def in_ascii(text: str) -> str:
    """The text with Java's escapes for all other characters."""
    return re.sub(r"[^\x00-\x7f]", lambda found: re.sub("(....)", r"\\u\1", found[0].encode("utf-16-be").hex()), text)


def items(value: str | None) -> list[str]:
    """The items of a list."""
    return [item.strip() for item in (value or "").split(",") if item.strip()]


def lines(text: str) -> Iterator[tuple[str, str, str]]:
    """Each line's own text, its key and its value. A comment has no key."""
    for source in filter(None, LINE.findall(text)):
        joined = re.sub(r"\\(?:(?:\r\n|\r|\n)[ \t\f]*|\Z)|(\\.)", lambda found: found[1] or "", source).strip("\r\n").lstrip(" \t\f")
        entry = ENTRY.match(joined)
        if entry is None or joined.startswith(("#", "!")):
            yield source, "", ""
        else:
            yield source, unescape(entry[1]), unescape(entry[2])


def unescape(text: str) -> str:
    """A key or a value without its escapes."""
    units = re.sub(r"\\u([0-9a-fA-F]{4})|\\(.)", lambda found: chr(int(found[1], 16)) if found[1] else CONTROLS.get(found[2], found[2]), text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", errors="replace")
