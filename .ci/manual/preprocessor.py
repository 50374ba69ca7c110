"""An mdBook preprocessor that keeps links working in the book as they do in the repository.

Each file or directory outside docs/ that a page links to becomes a chapter below `repository/`.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

from pages import ROOT, read, tracked

DOCS = ROOT / "docs"


def location(source: Path) -> Path:
    """Returns the path of a file's page in the book. mdBook renames a README, but not the links to it."""
    path = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "repository" / source.relative_to(ROOT)
    if path.name == "README.md":
        return path.with_name("index.md")
    return path if path.suffix == ".md" or source.is_relative_to(DOCS) else path.with_name(path.name + ".md")


def relink(text: str, source: Path, linked: list[Path]) -> str:
    """Rewrites the relative links of a page, and adds their new targets outside docs/ to `linked`."""

    def replace(link: re.Match[str]) -> str:
        target = (source.parent / link[1]).resolve()
        if not target.exists():
            sys.exit(f"{source}: the target of {link[1]} does not exist")
        if (target / "README.md").is_file():
            target /= "README.md"
        if not target.is_relative_to(DOCS) and target not in linked:
            linked.append(target)
        return "](" + os.path.relpath(location(target), location(source).parent)

    return re.sub(r"\]\(([^):#]+)(?=[)#])", replace, text)


def content(source: Path, linked: list[Path]) -> str:
    if source.suffix == ".md":
        return relink(read(source), source, linked)
    text = "\n".join(str(path.relative_to(source)) for path in tracked(str(source))) if source.is_dir() else read(source)
    return f"# `{source.relative_to(ROOT)}`\n\n````text\n{text}\n````\n"


def main() -> None:
    book: dict[str, Any] = json.load(sys.stdin)[1]
    linked: list[Path] = []
    for chapter in (item["Chapter"] for item in book["items"] if "Chapter" in item):
        chapter["content"] = relink(chapter["content"], DOCS / chapter["source_path"], linked)
    # The list grows while its pages are converted.
    texts = {source: content(source, linked) for source in linked}
    book["items"].append({"PartTitle": "Repository files"})
    for source, text in sorted(texts.items()):
        chapter = {"name": str(source.relative_to(ROOT)), "content": text, "path": str(location(source))}
        book["items"].append({"Chapter": chapter | {"sub_items": [], "parent_names": []}})
    json.dump(book, sys.stdout)


# With arguments, mdBook asks whether a renderer is supported.
if len(sys.argv) == 1:
    main()
