"""The repository's files, and the generated regions of its Markdown pages."""

import re
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# The first line of a region names the generator and its arguments.
REGION = re.compile(r"^<!-- generated: (.*) -->\n(?s:.*?)^<!-- end -->\n", re.MULTILINE)


def tracked(*patterns: str) -> list[Path]:
    """Returns the matching files that git tracks or would track."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *patterns]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [ROOT / name for name in sorted(set(names)) if (ROOT / name).is_file()]


def read(path: str | Path) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def prose(text: str) -> str:
    """Converts a help text or a comment to one line of Markdown."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    for index in range(0, len(parts), 2):
        escaped = re.sub(r"[<*\[\\]", lambda found: "\\" + found[0], parts[index])
        parts[index] = re.sub(r"(?<![^ (])(--[a-z][a-z0-9-]*|[a-z]+(?:_[a-z0-9]+)+)(?=[ ,;:)]|\.?$|\. )", r"`\1`", escaped)
    return "".join(parts)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a table. An empty one is an error, because it means that the code has moved."""
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in (header, *rows)]
    if len(lines) == 1:
        raise LookupError("nothing in the code matches")
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])
