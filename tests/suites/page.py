"""Generator of the documentation page that shows the records of the suites."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from tests.suites.records import RESULTS, Record, load
from tests.suites.table import SUITES

INTRODUCTION = """\
# Test results

This page shows the latest run of each [test suite](../internals/testing.md#suites). The runner
generates it. `make stale` lists the suites whose code has changed since their run.

The counts are pytest tests. A whole upstream suite, such as Tempest's compute tests, counts as one;
the [conformance pages](conformance.md) have those figures. The minutes are the sum of the files'
wall times, which depend on the machine and its load.

| Suite | Result | Commit | Date | Minutes | Passed | Failed |
| --- | --- | --- | --- | ---: | ---: | ---: |"""


def _row(name: str, record: Record | None) -> str:
    if record is None:
        return f"| [{name}](#{name}) | never run | | | | | |"
    results = record.finished.values()
    cells = (
        f"[{name}](#{name})",
        record.status if record.has_passed else f"**{record.status}**",
        f"`{record.revision.commit}`",
        record.revision.date[:10],
        f"{sum(result.duration_s for result in results) / 60:.1f}",
        sum(result.passed for result in results),
        sum(result.failed for result in results),
    )
    return f"| {' | '.join(map(str, cells))} |"


def _details(record: Record) -> Iterator[str]:
    yield f"- Files that ran: {len(record.finished)} of {len(record.files)}."
    for path, result in record.finished.items():
        label = f"`{path.removeprefix('tests/').removesuffix('.py')}`"
        outcome = "**failed**" if result.failed else "passed"
        if result.flaky:
            yield f"- {label} is **flaky**: it failed and then passed on the same code."
        elif result.reruns:
            yield f"- {label} failed, and {outcome} in rerun {result.reruns} on `{result.commit}`."
        elif result.commit:
            yield f"- {label} first ran on the later commit `{result.commit}`, and {outcome}."
        elif result.failed:
            yield f"- {label} {outcome}."
    if not record.has_passed and (revision := record.previous_pass):
        yield f"- The suite last passed on {revision.date[:10]}, on `{revision.commit}`."


def render(root: Path) -> str:
    """Return the page's Markdown."""
    records = {name: load(root / RESULTS, name) for name in SUITES}
    lines = [INTRODUCTION, *(_row(name, record) for name, record in records.items())]
    for name, record in records.items():
        lines += ["", f"## {name}", "", f"- Promise under test: {SUITES[name].summary}."]
        lines += _details(record) if record else ["- No run is recorded."]
    return "\n".join(lines) + "\n"
