"""Checks the links and anchors of the built book."""

import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from pages import ROOT, read

BOOK = ROOT / "target/book"


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: list[str] = []
        self.feed(read(path))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if name == "id" and value)
        if tag in ("a", "img"):
            self.links.extend(value for name, value in attrs if name in ("href", "src") and value)


def broken_links() -> Iterator[str]:
    pages = {path: Page(path) for path in sorted(BOOK.resolve().rglob("*.html"))}
    if not pages:
        yield f"{BOOK} has no pages"
    for path, page in pages.items():
        for link in map(urlsplit, page.links):
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            is_in_book = target.is_file() and target.is_relative_to(BOOK.resolve())
            has_anchor = target not in pages or unquote(link.fragment) in pages[target].anchors
            if not link.scheme and not (is_in_book and has_anchor):
                yield f"{path}: broken link {link.geturl()}"


sys.exit("\n".join(broken_links()) or None)
