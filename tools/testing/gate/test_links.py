"""The links between the Markdown pages hold, as do those in the programs' messages, and the manual's index is complete."""

import re
from functools import cache

from run import REPO

MANUAL = sorted((REPO / "docs").glob("*.md"))
READMES = ["benches/README.md", "packaging/README.md", "tools/testing/README.md", "tools/testing/*/README.md"]
PAGES = [*REPO.glob("*.md"), *MANUAL, *(page for pattern in READMES for page in REPO.glob(pattern))]
SHIPPED = [
    *(f"{folder}/**/src/**/*.rs" for folder in ("node", "quorum", "storage", "tls", "tools")),
    *(f"packaging/{files}" for files in ("*.sh", "service/*", "monitoring/*.yml", "ansible/**/*.py", "ansible/**/*.yml", "helm/*/templates/*")),
]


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


def test_each_page_that_a_message_names_has_the_quoted_heading():
    """A message has the form `"Damaged files" in docs/repair.md` or `docs/servers.md, "Prepare the disks"`, or names only the page."""
    text = "".join(file.read_text() for pattern in SHIPPED for file in REPO.glob(pattern)).replace('\\"', '"')
    named = set(re.findall(r"(?:docs/|doc/flowstone/|see |as |Follow |\()([a-z-]+\.md)", text))
    assert "repair-metadata.md" in named
    assert named - {page.name for page in MANUAL} == set()
    quoted = re.findall(r'"([A-Z][\w ]+)" in docs/([a-z-]+\.md)', text)
    quoted += [(heading, page) for page, heading in re.findall(r'docs/([a-z-]+\.md), "([A-Z][\w ]+)"', text)]
    assert ("Prepare the disks", "servers.md") in quoted
    assert [(heading, page) for heading, page in quoted if not re.search(rf"(# |\*\*){heading}\b", (REPO / "docs" / page).read_text())] == []


def test_the_index_has_each_page():
    assert {page.name for page in MANUAL} - set(links(REPO / "docs/README.md")) == {"README.md"}
