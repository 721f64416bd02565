"""`flowstone console` as a child process."""

import base64
import html
import json
import re
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

from harness.command import Command
from harness.until import until


@contextmanager
def console(flowstone: Command, *options: str, listen: str = "127.0.0.1:0") -> Iterator[str]:
    """Runs it on a free port, and gives its URL."""
    words = [*flowstone.words, "console", "--listen", listen, "--json", *options]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield json.loads("".join(process.stdout.readline() for _ in range(3)))["url"]
        finally:
            process.kill()


def get(url: str, login: str | None = None, tls: ssl.SSLContext | None = None) -> tuple[int, str]:
    """The status and the body. `login` is user:password."""
    headers = {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()} if login else {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    try:
        with opener.open(urllib.request.Request(url, headers=headers), timeout=120) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refusal:
        return refusal.code, refusal.read().decode()


def shows(url: str, *texts: str) -> str:
    """Waits for a page with these texts: the console gives a busy broker two seconds."""

    def page() -> str | None:
        body = get(url)[1]
        return body if all(text in body for text in texts) else None

    return str(until(page, what=f"{texts} at {url}"))


def text_of(markup: str) -> str:
    """The text without its tags."""
    return html.unescape(re.sub("<[^>]*>", "", markup))


def rows(page: str, table: str) -> list[dict[str, str]]:
    """The texts in the table of this class, by the titles of their columns. Empty if the page has no such table."""
    found = re.search(f'<table class="{table}">(.*?)</table>', page, re.DOTALL)
    lines = re.findall("<tr[^>]*>(.*?)</tr>", found[1] if found else "", re.DOTALL)
    cells = [[text_of(cell) for cell in re.findall("<t[hd][^>]*>(.*?)</t[hd]>", line, re.DOTALL)] for line in lines]
    return [dict(zip(cells[0], line, strict=True)) for line in cells[1:]]


def link(page: str, title: str) -> str | None:
    """Where the first link with this text leads."""
    found = re.search(f'<a href="([^"]*)"[^>]*>{title}</a>', page)
    return html.unescape(found[1]) if found else None
