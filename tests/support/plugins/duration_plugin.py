"""pytest hooks that limit the cost of garbage collection and report the slowest test files.

After collection, a test process holds over half a million long-lived objects. Every full garbage
collection would traverse them, and the storage simulator runs two for each seed. Frozen objects are
not traversed.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Generator

import pytest


def freeze_live_objects() -> None:
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    gc.set_threshold(200_000)  # Importing the test modules creates little garbage.
    try:
        return (yield)
    finally:
        gc.set_threshold(50_000, 20, 50)  # As in the daemons.
        freeze_live_objects()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, object, object]:
    """After the last test of a file, freeze the caches that the file has filled."""
    result = yield
    if nextitem is None or nextitem.path != item.path:
        freeze_live_objects()
    return result


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """With `--durations=N`, list the N slowest files, including their fixtures."""
    count = terminalreporter.config.getoption("durations")
    if not count:
        return
    seconds: dict[str, float] = defaultdict(float)
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid.partition("::")[0]] += report.duration
    terminalreporter.write_sep("=", f"slowest files, of {sum(seconds.values()):.0f} s in total")
    for path in sorted(seconds, key=seconds.__getitem__, reverse=True)[:count]:
        terminalreporter.write_line(f"{seconds[path]:6.1f}s {path}")
