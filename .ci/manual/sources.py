"""Reads definitions and their comments from the Rust sources, which rustfmt keeps in a predictable layout."""

import functools
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass

from pages import ROOT, prose, read, tracked

DOC = r"((?:^ *///.*\n)*)"


@dataclass(frozen=True)
class Limit:
    topic: str
    name: str
    value: str
    description: str


@functools.cache
def rust_files() -> dict[str, str]:
    paths = tracked(*(f"{directory}/*.rs" for directory in ("broker-node", "control-plane", "proto")))
    return {str(path.relative_to(ROOT)): read(path) for path in paths if "src" in path.relative_to(ROOT).parts}


def summary(name: str, comment: str) -> str:
    """Returns the first paragraph of a doc comment, without its links to other items. The rest is for developers."""
    paragraph = re.sub(r"^ */// ?", "", comment, flags=re.MULTILINE).split("\n\n")[0]
    if not paragraph:
        raise LookupError(f"{name} needs a doc comment")
    paragraph = re.sub(r"\[`(?:\w+::)*(\w+)`\]", r"`\1`", paragraph)
    return prose(re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", paragraph))


@functools.cache
def limits() -> list[Limit]:
    """Returns the constants that end in `// limit: TOPIC`."""
    pattern = re.compile(DOC + r"^.*const (\w+): \w+ =\s+([^;]*); // limit: (.*)", re.MULTILINE)
    found = []
    for path, text in rust_files().items():
        constants = pattern.findall(text) if "// limit:" in text else []
        if len(constants) != text.count("; // limit:"):
            raise LookupError(f"{path}: only a constant can be marked as a limit")
        for comment, name, expression, topic in constants:
            description = summary(f"{name} in {path}", comment)
            # The value has its own unit.
            without_unit = re.sub(r",? in (bytes|KiB|seconds|milliseconds)\b", "", description)
            found.append(Limit(topic, name.lower(), quantity(name, expression, description), without_unit))
    return found


def quantity(name: str, expression: str, description: str) -> str:
    """Formats the value of a constant, in the unit that its type, name or description implies."""
    # `count!` has a second value for the model test.
    found = re.fullmatch(r"(?:Duration::from_(secs|millis)\(|count!\()?([\d_ *]+)(?:<< (\d+))?(?:, model: \d+)?\)?", expression)
    if not found:
        raise LookupError(f"{name} is not a product of numbers: {expression}")
    value = math.prod(int(factor) for factor in found[2].split("*")) << int(found[3] or 0)
    words = name.split("_")
    if found[1] or "MS" in words or "S" in words:
        milliseconds = value * 1000 if found[1] == "secs" or "S" in words else value
        return in_units(milliseconds, {"h": 3_600_000, "min": 60_000, "s": 1000, "ms": 1})
    if "BYTES" in words or "KIB" in words or "in bytes" in description:
        return in_units(value * 1024 if "KIB" in words else value, {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1024, "bytes": 1})
    return f"{value:,}"


def in_units(value: int, units: dict[str, int]) -> str:
    return next(f"{value // size:,} {unit}" for unit, size in units.items() if value % size == 0)


def members(item: str) -> Iterator[tuple[str, str]]:
    """Yields the external name and the description of each field or variant of `DIRECTORY::Type`."""
    directory, name = item.split("::")
    pattern = re.compile(rf"(?:struct|enum) {name} \{{\n(.*?)^\}}", re.MULTILINE | re.DOTALL)
    for path, text in rust_files().items():
        if path.startswith(directory) and (body := pattern.search(text)):
            spellings = dict(re.findall(rf'{name}::(\w+) => "(\w+)"', text))
            for comment, member in re.findall(DOC + r"^    (?:pub\S* )?(\w+)", body[1], re.MULTILINE):
                snake_case = re.sub(r"(?<=.)([A-Z])", r"_\1", member).lower()
                yield spellings.get(member, snake_case), summary(f"{name}::{member}", comment)


def metrics(directory: str) -> Iterator[tuple[str, str, str]]:
    """Yields the name, type and help text of each metric. A scrape would omit those that have no series yet."""
    registration = re.compile(r'(\w*)\(\s*"([a-z0-9_]+)",\s*"([A-Z01][^"]*)",?\s*([^\n]*)')
    for path, text in rust_files().items():
        if path.startswith(directory) and "prometheus_client::registry::Registry" in text:
            for function, name, description, holder in registration.findall(text.split("#[cfg(test)]")[0]):
                field = re.findall(r"\w+", holder.split(".clone()")[0].split(")")[0])[-1:]
                declaration = re.search(rf"\b{''.join(field)}: .*(Counter|Gauge|Histogram)", text)
                if function.startswith(("counter", "gauge")):
                    kind = function.removesuffix("s")
                else:
                    kind = declaration[1].lower() if declaration else "counter" if "counters." in holder else "gauge"
                yield name, kind, prose(description.replace("\\\n", ""))


def features() -> Iterator[tuple[str, str, str]]:
    """Yields the name, release and description of each feature."""
    parts = re.split(r"// Release (.*)\n", read("control-plane/credentials/src/features.rs"))
    for release, text in zip(parts[1::2], parts[2::2]):
        for comment, name in re.findall(DOC + r'^    \w+ = "(.*)",', text, re.MULTILINE):
            yield name, release, summary(name, comment)


def operations() -> dict[str, list[tuple[str, str, str]]]:
    """Returns the name, lowest role and REST route of each method in the table of operations, by service."""
    services = re.findall(r"^ {12}(\w+) \{\n(.*?)^ {12}\}", read("control-plane/api/src/table.rs"), re.MULTILINE | re.DOTALL)
    row = re.compile(r'(?:rpc|stream) (\w+) as [^[]*\[(\w+), [^],]*(?:, (\w+) "([^"]*)")?\]')
    return {
        service: [(method, role.lower(), f"{verb} {path}".strip()) for method, role, verb, path in row.findall(body)]
        for service, body in services
    }
