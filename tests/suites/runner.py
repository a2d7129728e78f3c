"""The suite runner, which runs each test file in its own process and records it when it ends."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

import msgspec

from tests.suites import page, records
from tests.suites.records import PAGE, RESULTS, FileResult, Record, Revision
from tests.suites.table import SUITES, files_of

WORK = "build/long"  # Logs, locks, and the records of trees with uncommitted changes.
# These variables select or shorten tests, so a run with them would be partial.
SUBSET_VARIABLE = re.compile(
    r"PYTEST_ADDOPTS|TEMPEST_.*|.*_TESTS|RINGSTACK_.*_(SEEDS|MINUTES|SECONDS)"
)
Mode = Literal["resume", "failed", "again"]


def hand_over(root: Path) -> None:
    """Under sudo, give the runner's files to the clone's owner."""
    if os.geteuid() != 0:
        return
    owner, work, results = root.stat(), root / WORK, root / RESULTS
    for path in (work.parent, work, *work.glob("*"), results, *results.glob("*"), root / PAGE):
        with contextlib.suppress(FileNotFoundError):  # Not written yet, or just renamed.
            os.lchown(path, owner.st_uid, owner.st_gid)


@contextlib.contextmanager
def locked(root: Path, name: str) -> Iterator[int]:
    """Hold a lock of this clone, and yield its file descriptor."""
    (root / WORK).mkdir(parents=True, exist_ok=True)
    with (root / WORK / f"{name}.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"Waiting for another runner to release `{name}`.", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        hand_over(root)
        try:
            yield lock.fileno()
        finally:
            hand_over(root)


def replace_file(root: Path, path: Path, content: bytes) -> None:
    """Replace a file atomically."""
    temporary = root / WORK / f"{path.name}.new"
    temporary.write_bytes(content)
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary.replace(path)


def write_page(root: Path) -> None:
    """Regenerate the results page from the records."""
    with locked(root, "page"):
        replace_file(root, root / PAGE, page.render(root).encode())


class SuiteRun:
    """A new or continued run of one suite. `pending` lists the files that it has to run."""

    def __init__(self, root: Path, name: str, mode: Mode, lock: int) -> None:
        self.root, self.name, self.lock = root, name, lock
        self.is_dirty = bool(records.uncommitted_changes(root))
        self.revision = Revision(
            records.git(root, "rev-parse", "--short=8", "HEAD"),
            datetime.now(UTC).isoformat(timespec="milliseconds"),
            records.input_digests(root, name),
        )
        self.record = self._choose_record(mode)
        self.record.files = {path: self.record.files.get(path) for path in files_of(root, name)}
        self.pending = [
            path
            for path, result in self.record.files.items()
            if result is None or ((result.failed or result.flaky) and mode == "failed")
        ]

    def _choose_record(self, mode: Mode) -> Record:
        directories = (WORK, RESULTS) if self.is_dirty else (RESULTS,)
        stored = filter(None, (records.load(self.root / path, self.name) for path in directories))
        latest = max(stored, key=lambda record: record.revision.date, default=None)
        if latest is None:
            return Record(self.revision, {})
        if mode == "failed":
            return latest
        if mode == "resume" and latest.revision.inputs == self.revision.inputs:
            for path, result in latest.finished.items():
                if result.commit and not (result.failed or result.flaky):
                    latest.files[path] = None  # It passed only on other code.
            return latest
        return Record(self.revision, {}, latest.last_pass, latest.failures)

    def add(self, path: str, result: FileResult) -> None:
        """Record a file's result, unless the suite's code changed during the run."""
        if records.input_digests(self.root, self.name) != self.revision.inputs:
            print(f"{path} is not recorded, because the code changed during the run.", flush=True)
            return
        if earlier := self.record.files[path]:
            result.reruns = earlier.reruns + 1
        if earlier or self.revision.inputs != self.record.revision.inputs:
            result.commit = self.revision.commit
        if result.failed:
            self.record.failures[path] = self.revision.digest
        else:
            result.flaky = self.record.failures.get(path) == self.revision.digest
        self.record.files[path] = result
        target = self.root / (WORK if self.is_dirty else RESULTS) / f"{self.name}.json"
        content = msgspec.json.format(msgspec.json.encode(self.record)) + b"\n"
        replace_file(self.root, target, content)
        if not self.is_dirty:
            write_page(self.root)


class FileRun:
    """A started worker that runs the long tests of one file."""

    def __init__(self, suite: SuiteRun, path: str) -> None:
        self.suite, self.path = suite, path
        name = Path(path.removeprefix("tests/").replace("/", "-"))
        self._log = suite.root / WORK / name.with_suffix(".log")
        self._counts = self._log.with_suffix(".counts")
        self._counts.unlink(missing_ok=True)
        # The name is short, because the path of a Unix socket has at most 107 bytes.
        digest = hashlib.sha256(bytes(self._log)).hexdigest()[:8]
        self._data = Path(tempfile.gettempdir(), f"long-{digest}")
        self._started_s = time.monotonic()
        command = [
            *(sys.executable, "-m", "tests.suites.worker", str(self._data)),
            *(sys.executable, "-m", "pytest", path, "-v", "-m", "long", "--durations=20"),
            *(f"--suite-counts={self._counts}", f"--basetemp={self._data}"),
            *("-o", "faulthandler_timeout=3600", "-o", "tmp_path_retention_policy=all"),
        ]
        variables = (name for name in os.environ if not SUBSET_VARIABLE.fullmatch(name))
        with self._log.open("w") as log:
            self.worker = subprocess.Popen(
                command,
                cwd=suite.root,
                env={name: os.environ[name] for name in variables},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
                pass_fds=[suite.lock],  # A resumed run waits for the cleanup of a killed one.
            )

    def interrupt(self) -> None:
        """Make the worker stop its tests and clean up."""
        assert self.worker.stdin
        self.worker.stdin.close()

    def discard(self) -> None:
        """Wait for the worker, and delete the tests' data."""
        self.worker.wait()
        shutil.rmtree(self._data, ignore_errors=True)

    def finish(self) -> str:
        """Record the result of the worker, which has exited, and return a line about it."""
        self.interrupt()
        counts = self._counts.read_text() if self._counts.exists() else "0 0"
        passed, failed = map(int, counts.split())
        if self.worker.returncode or not passed:
            failed = max(failed, 1)
        duration_s = round(time.monotonic() - self._started_s)
        self.suite.add(self.path, FileResult(passed, failed, duration_s))
        line = f"{self.path}: {passed} passed in {duration_s} s"
        if failed:
            log = self._log.replace(self._log.with_suffix(".failed.log"))
            return f"{line}, {failed} FAILED (log: {log}, data: {self._data})"
        self.discard()
        return line


def run_files(suites: list[SuiteRun], jobs: int) -> None:
    """Run the pending files, at most `jobs` at a time."""
    queue = [(suite, path) for suite in suites for path in suite.pending]
    total = len(queue)
    running: list[FileRun] = []

    def can_start(suite: SuiteRun) -> bool:
        names = [suite.name, *(file.suite.name for file in running)]
        return len(running) < (1 if any(SUITES[name].exclusive for name in names) else jobs)

    try:
        while queue or running:
            while queue and can_start(queue[0][0]):
                suite, path = queue.pop(0)
                running.append(FileRun(suite, path))
                print(f"{time.strftime('%H:%M')} {suite.name}: started {path}", flush=True)
            time.sleep(0.1)
            for file in [file for file in running if file.worker.poll() is not None]:
                running.remove(file)
                progress = f"[{total - len(queue) - len(running)}/{total}]"
                print(time.strftime("%H:%M"), progress, file.finish(), flush=True)
    finally:
        for file in running:
            file.interrupt()
            print(f"Stopping {file.path} and its clouds.", flush=True)
        for file in running:
            file.discard()


def run_suites(root: Path, names: list[str], mode: Mode, jobs: int) -> bool:
    """Run suites, print a summary, and return True if all of them have passed."""
    if changes := records.uncommitted_changes(root):
        print(f"This run is not published, because of uncommitted changes:\n{changes}")
    with contextlib.ExitStack() as stack:
        locks = {name: stack.enter_context(locked(root, name)) for name in sorted(set(names))}
        suites = [SuiteRun(root, name, mode, locks[name]) for name in dict.fromkeys(names)]
        run_files(suites, jobs)
    for suite in suites:
        note = "" if suite.pending else f" (earlier, on {suite.record.revision.commit})"
        print(f"{suite.name:<18} {suite.record.status}{note}")
        for path, result in suite.record.finished.items():
            if result.failed or result.flaky:
                print(f"  {path} failed. After a fix, run `make long-{suite.name} FAILED=1`.")
    return all(suite.record.has_passed for suite in suites)
