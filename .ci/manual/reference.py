"""Rewrites the generated regions of the manual. `.ci/generate-reference` builds the binaries and runs this.

A region starts with `<!-- generated: NAME ARGUMENT… -->` and ends with `<!-- end -->`. NAME is a function in GENERATORS.
"""

import argparse
import difflib
import fnmatch
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import sources
from pages import REGION, ROOT, prose, read, table, tracked
from programs import entries, inspect_cluster, read_help

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binaries", type=Path, help="the directory of the built binaries")
parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is stale")
ARGUMENTS = parser.parse_args()
BINARIES: Path = ARGUMENTS.binaries.resolve()

PAGES = {path: read(path) for path in tracked("docs/*.md")}
DIRECTIVES = [directive.split() for text in PAGES.values() for directive in REGION.findall(text)]


def notice(subject: str = "tables") -> str:
    what = "This page is" if subject == "page" else f"The {subject} on this page are"
    return f"> {what} generated from the code by `.ci/generate-reference`. To change a description, edit it in the code."


def option_rows(options: dict[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yields each option with its default and description."""
    for name, text in options.items():
        if name not in ("-h, --help", "-V, --version"):
            # Each paragraph, possible value and variable becomes a sentence.
            text = re.sub(r"\n +- ([\w-]+):", r"\n\n`\1`:", text.replace("Possible values:", ""))
            text = re.sub(r"\[env:\s+(\w+)=?\]", r"\n\nVariable: `\1`\n\n", text)
            default = ""
            if found := re.search(r"\s*\[default:\s+((?:\[[^]]*\]|[^]])*)\]", text):
                text = text.replace(found[0], "")
                default = f"`{found[1]}`" if len(found[1].split()) == 1 and found[1] != "none" else prose(found[1])
            text = re.sub(r"\[((?:possible\s+values|alias(?:es)?):[^]]*)\]", r"(\1)", text)
            sentences = [prose(part) for part in re.split(r"\n\s*\n", text) if part.strip()]
            yield name, default, " ".join(part if part.endswith(".") else part + "." for part in sentences)


def options(program: str = "revoqctl") -> str:
    rows = option_rows(read_help(BINARIES / program).options)
    return table(["Option", "Default", "Description"], ((f"`{name}`", *rest) for name, *rest in rows))


def keys(program: str, *patterns: str) -> str:
    """A server's keys and flags that match the patterns. `others` selects those that no other region lists."""
    elsewhere = [pattern for words in DIRECTIVES if words[:2] == ["keys", program] for pattern in words[2:]]
    rows = []
    for name, default, description in option_rows(read_help(BINARIES / program).options):
        flag = name.split()[0] if name.startswith("--") else ""
        key = flag[2:].replace("-", "_") or name
        is_other = not any(fnmatch.fnmatchcase(key, pattern) for pattern in elsewhere)
        if any(fnmatch.fnmatchcase(key, pattern) or (pattern == "others" and is_other) for pattern in patterns):
            # The replica's flags differ from its keys, and the broker node's variables follow from them.
            shown = flag if flag and (program == "revoq-control" or key in ("config", "check")) else key
            rows.append((f"`{shown}`", default, description.replace(f" Variable: `REVOQ_BROKER_{key.upper()}`.", "")))
    return table(["Key", "Default", "Description"], rows)


def commands(*words: str) -> str:
    """The help of a command of `revoqctl`, followed by that of its subcommands."""
    program = BINARIES / "revoqctl"
    text, inherited = read_help(program, *words), read_help(program).options
    blocks = [f"{'#' * min(len(words) + 1, 3)} revoqctl {' '.join(words)}"] if words else []
    blocks += [paragraph(block) for block in text.about.split("\n\n")]
    if text.subcommands:
        anchor = "-".join(["#revoqctl", *words])
        rows = [(f"[`{name}`]({anchor}-{name})", prose(about)) for name, about in text.subcommands.items()]
        blocks.append(table(["Command", "Purpose"], rows))
    else:
        blocks.append(f"```text\n{text.usage}\n```")
    own = {name: about for name, about in text.options.items() if name not in inherited}
    if arguments := [(f"`{name}`", default, about) for name, default, about in option_rows(own)]:
        blocks.append(table(["Argument", "Default", "Description"], arguments))
    blocks += [f"{title}:\n\n{paragraph(body)}" if title else paragraph(body) for title, body in text.notes]
    return "\n\n".join(blocks + [commands(*words, name) for name in text.subcommands])


def paragraph(text: str) -> str:
    """Indented text keeps its layout."""
    return f"```text\n{textwrap.dedent(text)}\n```" if "\n " in "\n" + text else prose(text)


def exit_codes() -> str:
    section = dict(read_help(BINARIES / "revoqctl").notes)["Exit codes"]
    return table(["Code", "Meaning"], ((code, prose(text)) for code, text in entries(section).items()))


def settings(kind: str) -> str:
    """The `quota` or `cluster` settings."""
    return "\n\n".join(
        f"### `{setting['key']}`\n\n{prose(setting['description'])}\n\nDefault: `{setting['default']}`."
        for setting in inspect_cluster(BINARIES).settings
        if setting["key"].startswith("quota_") == (kind == "quota")
    )


def metrics(prefix: str, directory: str) -> str:
    found = {prefix + name: (kind, description) for name, kind, description in sources.metrics(directory)}
    exported = {name: kind for name, kind in inspect_cluster(BINARIES).metric_types.items() if name.startswith(prefix)}
    missed = [name for name, kind in exported.items() if name not in found or found[name][0] != kind]
    if missed or not exported:
        raise LookupError(f"/metrics disagrees with the registrations that .ci/manual/sources.py finds: {missed}")
    rows = [(f"`{name}{'_total' * (kind == 'counter')}`", kind, text) for name, (kind, text) in sorted(found.items())]
    return table(["Metric", "Type", "Description"], rows)


def members(title: str, item: str, *renamed: str) -> str:
    """The fields or variants of a type. `FIELD=NAME` gives one another name."""
    names = dict(pair.split("=") for pair in renamed)
    return table([title, "Description"], ((f"`{names.get(name, name)}`", text) for name, text in sources.members(item)))


def limits(topic: str) -> str:
    if unlisted := [limit for limit in sources.limits() if ["limits", limit.topic] not in DIRECTIVES]:
        raise LookupError(f"no page has a region for the topic `{unlisted[0].topic}` of {unlisted[0].name.upper()}")
    chosen = [limit for limit in sources.limits() if limit.topic == topic]
    # Errors and metrics name the cluster's limits.
    if topic == "cluster":
        return table(["Name", "Value", "Description"], ((f"`{it.name}`", it.value, it.description) for it in chosen))
    return table(["Fixed limit", "Value"], ((limit.description, limit.value) for limit in chosen))


def scaled_limits() -> str:
    found = re.findall(r"part\(limits\.(\w+), (\d+) \* GIB\)", read("broker-node/broker/src/config/memory.rs"))
    return table(["Key", "Memory for the full default"], ((f"`{key}`", f"{size} GiB") for key, size in found))


def features() -> str:
    return table(["Feature", "Since", "Description"], ((f"`{name}`", *rest) for name, *rest in sources.features()))


def chart() -> str:
    rows = []
    path: list[str] = []
    values = read("deploy/helm/revoq/values.yaml")
    for comment, indent, key, value in re.findall(r"((?:^ *#.*\n)*)^( *)(\w+):(.*)", values, re.MULTILINE):
        path[len(indent) // 2 :] = [key]
        if comment or value:
            description = prose(re.sub(r"^ *# ?", "", comment, flags=re.MULTILINE))
            rows.append((f"`{'.'.join(path)}`", f"`{value.strip()}`" if value else "", description))
    return table(["Value", "Default", "Description"], rows)


def services(audience: str) -> str:
    """The gRPC services for `users`, which are those in the table of operations, or the `internal` ones."""
    comment, operations, blocks = r"((?:^ *//.*\n)*)", sources.operations(), {}
    for path in tracked("proto/proto/*.proto"):
        for about, service, body in re.findall(comment + r"^service (\w+) \{\n((?s:.*?))^\}", read(path), re.MULTILINE):
            if audience == "internal" and service not in operations:
                blocks[service] = f"`{service}`"
            elif audience == "users" and service in operations:
                texts = {method: text for text, method in re.findall(comment + r"^ *rpc (\w+)", body, re.MULTILINE)}
                rows = [
                    (f"`{method}`", role, route and f"`{route}`", proto_comment(texts[method]))
                    for method, role, route in operations[service]
                ]
                introduction = f"{proto_comment(about)} Defined in `{path.name}`.".strip()
                blocks[service] = f"### {service}\n\n{introduction}\n\n{table(['Method', 'Role', 'REST', 'Description'], rows)}"
    return ("\n\n" if audience == "users" else ", ").join(blocks[service] for service in sorted(blocks))


def proto_comment(text: str) -> str:
    return prose(re.sub(r"^ *// ?", "", text, flags=re.MULTILINE))


def summary() -> str:
    """mdBook's table of contents: the sections of the index, and the pages that each links to."""
    lines = ["[Contents](README.md)"]
    for title, text in re.findall(r"^##+ (.*)\n((?:(?!#).*\n)*)", read("docs/README.md"), re.MULTILINE):
        pages = re.findall(r"\]\((\w[\w/-]*\.md)\)", text)
        lines += [f"\n# {title}\n"] if pages else []
        lines += [f"- [{read('docs/' + page).splitlines()[0].removeprefix('# ')}]({page})" for page in pages]
    return "\n".join(lines)


GENERATORS: list[Callable[..., str]] = [
    notice, options, keys, commands, exit_codes, settings, metrics, members, limits, scaled_limits, features, chart,
    services, summary,
]


def generate(region: re.Match[str]) -> str:
    name, *arguments = region[1].split()
    try:
        content = {generator.__name__: generator for generator in GENERATORS}[name](*arguments)
    except LookupError as error:
        sys.exit(f"cannot generate `{region[1]}`: {error}")
    return f"<!-- generated: {region[1]} -->\n\n{content}\n\n<!-- end -->\n"


def main() -> None:
    pages = {path: REGION.sub(generate, text) for path, text in PAGES.items()}
    stale = {path: text for path, text in pages.items() if text != PAGES[path]}
    for path, text in stale.items():
        name = str(path.relative_to(ROOT))
        if ARGUMENTS.check:
            sys.stdout.writelines(difflib.unified_diff(PAGES[path].splitlines(True), text.splitlines(True), name, name, n=0))
        else:
            path.write_text(text, encoding="utf-8")
            print(f"rewrote {name}")
    if stale and ARGUMENTS.check:
        sys.exit("the manual differs from the code: run .ci/generate-reference, and commit the result")


main()
