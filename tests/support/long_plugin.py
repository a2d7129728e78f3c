"""The pytest option `--long-target`, which selects one target's tests and lets none be skipped."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

import pytest

from tests.support.long_targets import TARGETS

# The node IDs of all collected long tests, including the deselected ones.
LONG_TESTS = pytest.StashKey[list[str]]()
Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long-target", choices=list(TARGETS), help="select one long target's tests")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[LONG_TESTS] = [item.nodeid for item in items if item.get_closest_marker("long")]
    if name := config.getoption("long_target"):
        items[:] = [item for item in items if TARGETS[name].contains(item.nodeid)]


def fail_if_skipped(config: pytest.Config, report: Report) -> Report:
    """Turn a skip in a long target into a failure, because nothing else runs that test."""
    if config.getoption("long_target") and report.skipped and isinstance(report.longrepr, tuple):
        report.outcome = "failed"
        report.longrepr = f"A prerequisite of this long target is missing. {report.longrepr[2]}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return fail_if_skipped(item.config, (yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return fail_if_skipped(collector.config, (yield))
