"""The pytest plugin for long tests.

It installs their common programs. With `--suite-counts`, it counts them and lets none be skipped.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Generator
from pathlib import Path
from typing import TypeVar

import pytest

from tests.support import tool_install

# Guides, image builders and upstream suites assume these programs, which a minimal Debian lacks.
COMMON_PROGRAMS = {
    "curl": "curl",
    "jq": "jq",
    "mcopy": "mtools",
    "mkfs.vfat": "dosfstools",
    "nc": "netcat-openbsd",
    "ping": "iputils-ping",
    "sfdisk": "fdisk",
}
# The node IDs of all collected long tests, including the deselected ones.
LONG_TESTS = pytest.StashKey[list[str]]()
Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite-counts", type=Path, help="file for the passed and failed counts")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[LONG_TESTS] = [item.nodeid for item in items if item.get_closest_marker("long")]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("long") and os.geteuid() == 0:
        tool_install.debian(
            lambda: {package for name, package in COMMON_PROGRAMS.items() if not shutil.which(name)}
        )


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if path := terminalreporter.config.getoption("suite_counts"):
        passed, failed, errors = (
            {report.nodeid for report in terminalreporter.stats.get(outcome, [])}
            for outcome in ("passed", "failed", "error")
        )
        path.write_text(f"{len(passed - errors)} {len(failed | errors)}")


def fail_if_skipped(config: pytest.Config, report: Report) -> Report:
    """Turn a skip in a suite into a failure, because nothing else runs that test."""
    if config.getoption("suite_counts") and report.skipped and isinstance(report.longrepr, tuple):
        report.outcome = "failed"
        report.longrepr = f"A prerequisite of this suite is missing. {report.longrepr[2]}"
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
