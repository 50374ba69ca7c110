"""Asks the built binaries for their help texts, and a running cluster for its settings and metrics."""

import functools
import json
import os
import re
import subprocess
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path

START_TIMEOUT_S = 120

# The caller's variables would appear in the help texts. The width must not depend on the terminal.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("REVOQ_", "RUST_LOG"))}
ENVIRONMENT |= {"COLUMNS": "10000", "NO_COLOR": "1"}


@dataclass(frozen=True)
class Help:
    """The output of `--help`."""

    about: str
    usage: str
    subcommands: dict[str, str]
    options: dict[str, str]
    # The remaining sections, such as the examples, by title. Text outside a section has an empty title.
    notes: list[tuple[str, str]]


@dataclass(frozen=True)
class ClusterReport:
    settings: list[dict[str, str]]
    metric_types: dict[str, str]


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, env=ENVIRONMENT, encoding="utf-8")


@functools.cache
def read_help(program: Path, *words: str) -> Help:
    about, _, rest = run(program, *words, "--help").partition("Usage: ")
    usage, _, rest = rest.partition("\n\n")
    parsed = Help(about.strip(), re.sub(r"\n +", "\n", usage.strip()), {}, {}, [])
    for section in re.split(r"\n\n(?=\S)", rest.strip()):
        title, _, body = section.partition(":\n")
        if not body.startswith(" "):
            parsed.notes.append(("", section))
        elif title.startswith("Commands"):
            parsed.subcommands.update(entries(body))
        elif title.startswith("Keys") or re.match(r" +[-<\[]", body):
            parsed.options.update(entries(body))
        else:
            parsed.notes.append((title, body))
    parsed.subcommands.pop("help", None)
    return parsed


def entries(section: str) -> dict[str, str]:
    """Returns the description of each entry, which follows it on the same line or on further indented lines."""
    found = re.findall(r"^ {2,6}(\S+(?: \S+)*)(.*(?:\n(?: {7,}.*| *$))*)", section, re.MULTILINE)
    return {name: description.strip() for name, description in found}


@functools.cache
def inspect_cluster(binaries: Path) -> ClusterReport:
    with tempfile.TemporaryDirectory() as directory:
        ready = Path(directory, "ready")
        command = [str(binaries / "revoq-local"), "--free-ports", f"--data={directory}/data", f"--ready-file={ready}"]
        with subprocess.Popen(command, env=ENVIRONMENT | {"RUST_LOG": "error"}, stdout=subprocess.DEVNULL) as cluster:
            try:
                context = wait_until_ready(cluster, ready)
                settings = run(binaries / "revoqctl", "--context", context, "--output", "json", "setting", "get")
                addresses = re.findall(r'^http = "(.*)"', Path(directory, "data/local.toml").read_text(), re.MULTILINE)
                scraped = "".join(scrape(address) for address in addresses)
            finally:
                cluster.terminate()
    return ClusterReport(json.loads(settings)["items"], dict(re.findall(r"^# TYPE (\w+) (\w+)", scraped, re.MULTILINE)))


def wait_until_ready(cluster: "subprocess.Popen[bytes]", ready: Path) -> str:
    """Returns the administrator's context."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while cluster.poll() is None and time.monotonic() < deadline:
        if ready.exists() and (found := re.search(r"^context (.*)\n", ready.read_text(), re.MULTILINE)):
            return found[1]
        time.sleep(0.05)
    raise SystemExit("revoq-local did not become ready")


def scrape(address: str) -> str:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"http://{address}/metrics", timeout=START_TIMEOUT_S) as response:
        return str(response.read(), "utf-8")
