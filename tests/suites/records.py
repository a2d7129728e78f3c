"""The records of suite runs in `tests/results/`, and the digests of the code that they tested.

A record identifies code by its content, so it stays valid in a shallow or rebased clone.
"""

from __future__ import annotations

import hashlib
import subprocess
from pathlib import Path

import msgspec

from tests.suites.table import COMMON, SUITES, files_of

RESULTS = "tests/results/"
PAGE = "docs/reference/test-results.md"
NOT_HELPERS = (RESULTS, "tests/suites/", "tests/tidy/", "tests/README.md")


class FileResult(msgspec.Struct, omit_defaults=True):
    """The outcome of one test file.

    `reruns` counts the file's earlier failures in the same run. `commit` is set only if the file
    was rerun, or ran on other code than the start of the run. A `flaky` file passed on code on
    which it had failed before.
    """

    passed: int
    failed: int
    duration_s: int
    reruns: int = 0
    commit: str = ""
    flaky: bool = False


class Revision(msgspec.Struct):
    """The commit, time (ISO 8601, UTC) and input digests at the start of a run."""

    commit: str
    date: str
    inputs: dict[str, str]

    @property
    def digest(self) -> str:
        """One digest of all inputs."""
        return hashlib.sha256(msgspec.json.encode(self.inputs, order="sorted")).hexdigest()[:12]


class Record(msgspec.Struct):
    """A suite's latest run, in which an unfinished file has no result, and the pass before it.

    `failures` holds the digest of the code on which each file last failed, also in earlier runs.
    """

    revision: Revision
    files: dict[str, FileResult | None]
    previous_pass: Revision | None = None
    failures: dict[str, str] = {}

    @property
    def finished(self) -> dict[str, FileResult]:
        """The results of the finished files."""
        return {path: result for path, result in self.files.items() if result}

    @property
    def status(self) -> str:
        """One of `failed`, `flaky`, `incomplete`, `passed` and `passed with reruns`."""
        results = self.finished.values()
        if any(result.failed for result in results):
            return "failed"
        if any(result.flaky for result in results):
            return "flaky"
        if not results or len(results) < len(self.files):
            return "incomplete"
        return "passed with reruns" if any(result.commit for result in results) else "passed"

    @property
    def has_passed(self) -> bool:
        """Whether every file has passed."""
        return self.status.startswith("passed")

    @property
    def last_pass(self) -> Revision | None:
        """The revision of the latest run in which all files passed on the same code."""
        return self.revision if self.status == "passed" else self.previous_pass


def load(directory: Path, name: str) -> Record | None:
    """Return a suite's record, or None if it has never run."""
    path = directory / f"{name}.json"
    return msgspec.json.decode(path.read_bytes(), type=Record) if path.exists() else None


def git(root: Path, *arguments: str) -> str:
    """Run Git in a clone, which may belong to another user, and return its output."""
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={root}", *arguments]
    return subprocess.check_output(command, cwd=root, text=True).strip()


def uncommitted_changes(root: Path) -> str:
    """Return Git's list of changed and untracked files, without the runner's own output."""
    return git(root, "status", "--porcelain", "-uall", "--", f":!{RESULTS}", f":!{PAGE}")


def input_digests(root: Path, name: str) -> dict[str, str]:
    """Return a digest of each input of a suite, as it is in the working tree."""
    listing = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    paths = sorted(path for path in listing.split("\0") if (root / path).is_file())
    groups = {
        prefix: [path for path in paths if path.startswith(prefix)]
        for prefix in f"{COMMON} {SUITES[name].inputs}".split()
    }
    groups["tests"] = files_of(root, name)
    groups["test helpers"] = [
        path
        for path in paths
        if path.startswith("tests/") and not path.startswith(NOT_HELPERS) and "/test_" not in path
    ]
    return {group: _digest(root, members) for group, members in groups.items()}


def _digest(root: Path, paths: list[str]) -> str:
    contents = [(path, (root / path).read_bytes()) for path in paths]
    return hashlib.sha256(msgspec.msgpack.encode(contents)).hexdigest()[:12]


def stale_reason(root: Path, name: str) -> str | None:
    """Return the reason to run a suite, or None if it has passed on the current code."""
    record = load(root / RESULTS, name)
    if record is None:
        return "never run"
    if record.status != "passed":
        return f"last run {record.status}"
    tested, current = record.revision.inputs, input_digests(root, name)
    changed = [group for group in tested | current if tested.get(group) != current.get(group)]
    return f"changed since {record.revision.commit}: {', '.join(changed)}" if changed else None
