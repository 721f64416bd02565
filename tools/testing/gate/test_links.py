"""The links between the Markdown pages hold, and the manual's index is complete."""

import re
from functools import cache

from run import REPO

MANUAL = sorted((REPO / "docs").glob("*.md"))
READMES = ["benches/README.md", "packaging/README.md", "tools/testing/README.md", "tools/testing/*/README.md"]
PAGES = [*REPO.glob("*.md"), *MANUAL, *(page for pattern in READMES for page in REPO.glob(pattern))]


def prose(page):
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.M | re.S)


@cache
def anchors(page):
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in re.findall(r"^#+ (.*)", prose(page), re.M)}


def links(page):
    return re.findall(r"\]\((?!https?:)([^) ]+)\)", re.sub(r"`[^`\n]*`", "", prose(page)))


def holds(page, link):
    path, _, anchor = link.partition("#")
    target = page.parent / path if path else page
    return target.exists() and (not anchor or anchor in anchors(target))


def test_each_link_leads_to_a_file_and_a_heading():
    assert [f"{page.relative_to(REPO)}: {link}" for page in PAGES for link in links(page) if not holds(page, link)] == []


def test_the_index_has_each_page():
    assert {page.name for page in MANUAL} - set(links(REPO / "docs/README.md")) == {"README.md"}
