#!/usr/bin/env python3
"""Tests the bookkeeping of tests/release, in a temporary repository whose suites run a given shell command."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SUITE = '#!/bin/sh\nif [ "$1" = --list ]; then echo one; echo two; else eval "$ACTION"; fi\n'
PART = "benches/one"


class ReleaseTests(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        copied = [".gitignore", "tests/release", "tests/adapter.sh", "tests/nextest.toml"]
        files = {name: (ROOT / name).read_text() for name in copied}
        files |= dict.fromkeys(["tests/run", "tests/explore", "tests/kubernetes/suite", "benches/run"], SUITE)
        for name, text in files.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        self.shell("git init && git config user.name test && git config user.email test@localhost")
        self.shell("git add . && git commit -m first").check_returncode()

    def shell(self, command, **variables):
        environment = {"PATH": os.environ["PATH"], **variables}
        return subprocess.run(["sh", "-c", command], cwd=self.root, env=environment, capture_output=True, text=True, check=False)

    def expect(self, status, options="", part=PART, **variables):
        result = self.shell(f"tests/release {part} {options}", **variables)
        self.assertRegex(result.stdout, rf"(?m)^{part} +{status} ", result.stderr)
        self.assertEqual(result.returncode == 0, status == "passed")

    def test_only_parts_that_have_not_passed_run_again(self):
        self.expect("not run", "--status")
        self.expect("failed", ACTION="echo reason >&2; false")
        self.assertIn("reason", (self.root / f"target/release-tests/{PART}.log").read_text())
        self.expect("passed")
        self.expect("passed", ACTION="false")
        self.expect("failed", "--again", ACTION="false")

    def test_a_failure_does_not_stop_later_parts(self):
        self.assertEqual(self.shell("tests/release benches", ACTION='[ "$3" = two ]').returncode, 1)
        self.expect("passed", "--status", part="benches/two")

    def test_a_pass_belongs_to_its_commit(self):
        self.expect("passed")
        self.shell("git commit --allow-empty -m second")
        self.expect("outdated", "--status")
        self.expect("passed", "--status --since HEAD~")
        self.expect("incomplete", ACTION="git commit --allow-empty -m third")
        self.shell("touch uncommitted")
        self.expect("incomplete")

    def test_skipped_and_shortened_parts_do_not_pass(self):
        self.expect("skipped", part="kubernetes/one")
        self.expect("incomplete", ACTION='echo a step >>"$REVOQ_SKIPPED"')
        self.expect("incomplete", part="scale/soak", REVOQ_SOAK_SECONDS="1")
        self.shell("rm benches/run")
        self.expect("skipped", part="benches")

    def test_one_part_stores_sessions_on_the_broker_nodes(self):
        self.expect("passed", part="node-sessions", ACTION='[ "$REVOQ_SESSIONS" = node ]')

    def test_a_killed_run_does_not_pass(self):
        self.expect("passed")
        self.shell(f"tests/release --again {PART}", ACTION="kill -KILL $PPID")
        self.expect("unfinished", "--status")

    def test_long_names_both_tiers(self):
        names = self.shell("tests/release --list long").stdout.split()
        self.assertEqual({name.split("/")[0] for name in names}, {"scale", "exploration"})

    def test_an_unknown_part_is_an_error(self):
        self.assertIn("no part matches 'typo'", self.shell(f"tests/release {PART} typo").stderr)


if __name__ == "__main__":
    unittest.main()
