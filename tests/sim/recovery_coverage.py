"""The lines of the storage packages that no simulation or fault test executes: `make coverage`.

Arguments name tests whose coverage is added to the previous measurement.
"""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import coverage

ROOT = Path(__file__).parents[2]
# The limit on each package's unexecuted lines. Lower it after adding tests. It has a margin of
# ten lines, because the tests with real files and sockets do not always take the same branches.
PACKAGES = {"objectd": 220, "store": 225, "volume": 372}
EXEMPTION = "# Not covered:"  # On the `except` line or the next one, and followed by a reason.
# The arguments of concurrent pytest processes. Code that only a mutant reaches does not count.
RUNS = (
    ["tests/sim", "--ignore=tests/sim/test_plane.py", "-k", "not test_mutant_"],
    ["tests/sim/test_outages.py", "-m", "long"],
    [
        "tests/unit/store",
        *("tests/unit/objectd", "tests/unit/volume", "tests/model/test_torn_log.py", "tests/fuzz"),
        *("tests/contract/test_index.py", "tests/property/test_keyed_lock.py"),
        "tests/model/test_listing.py",
    ],
)


def measure(directory: Path, *runs: list[str]) -> None:
    """Run tests, which must pass, and add their coverage to the data in `directory`."""
    command = [sys.executable, "-m", "coverage", "run", "--parallel-mode"]
    command += [f"--source={','.join(PACKAGES)}", f"--data-file={directory}/data"]
    with tempfile.TemporaryDirectory() as scratch:
        processes = [
            subprocess.Popen(
                [*command, "-m", "pytest", "-q", f"--basetemp={scratch}/{number}", *arguments],
                cwd=ROOT,
                env={**os.environ, "CI": "1"},  # Hypothesis then uses fixed examples.
            )
            for number, arguments in enumerate(runs)
        ]
        statuses = [process.wait() for process in processes]
    assert not any(statuses), "a measured test has failed"


def unexecuted_handlers(source: str, missing: set[int]) -> Iterator[int]:
    """Yield the line of each `except` clause that has neither run nor an exemption."""
    lines = source.splitlines()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ExceptHandler) and node.body[0].lineno in missing:
            clause = lines[node.lineno - 1 : node.lineno + 1]
            if not any(line.partition(EXEMPTION)[2].strip() for line in clause):
                yield node.lineno


def report(directory: Path) -> list[str]:
    """Print the unexecuted lines, and return the unexecuted handlers and the exceeded limits."""
    data = coverage.Coverage(data_file=directory / "data")
    data.load()
    data.combine()
    data.save()
    problems = []
    for package, missing_max in PACKAGES.items():
        missing_count = 0
        paths = sorted((ROOT / package).rglob("*.py"))
        data.report(list(map(str, paths)), show_missing=True, skip_covered=True, precision=1)
        for path in paths:
            missing = set(data.analysis2(str(path))[3])
            missing_count += len(missing)
            problems += [
                f"{path.relative_to(ROOT)}:{line}: no test executes this exception handler"
                for line in sorted(unexecuted_handlers(path.read_text(), missing))
            ]
        if missing_count > missing_max:
            problems.append(f"{package}: {missing_count} unexecuted lines exceed {missing_max}")
    return problems


def main(arguments: list[str]) -> None:
    directory = ROOT / "build" / "coverage"
    if not arguments and directory.exists():
        shutil.rmtree(directory)
    measure(directory, *([arguments] if arguments else RUNS))
    if problems := report(directory):
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main(sys.argv[1:])
