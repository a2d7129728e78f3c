"""The results of upstream test suites, as the conformance pages publish them.

The pages are the only copy of these figures. Each test compares its counts with its table row.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
TABLE = re.compile(r"\| Upstream tests \| Passed \| Failed \| Skipped \|\n.*\n((?:\|.*\n)+)")


def published() -> dict[str, Counter[str]]:
    """Return the counts of `ok`, `FAILED` and `SKIPPED` by row label, without backticks."""
    text = "\n".join(path.read_text() for path in REFERENCE.glob("conformance-*.md"))
    figures: dict[str, Counter[str]] = {}
    for row in "".join(TABLE.findall(text)).splitlines():
        label, passed, failed, skipped = row.replace("`", "").strip("| ").split(" | ")
        assert label not in figures, f"The figure {label} is published twice."
        figures[label] = Counter(ok=int(passed), FAILED=int(failed), SKIPPED=int(skipped))
    return figures


def check(label: str, results: Mapping[str, str], output: str) -> None:
    """Assert that Tempest's results, by test name, add up to the published figure."""
    _compare(label, Counter(results.values()), output)


def check_summary(label: str, output: str) -> None:
    """Assert that the summary of a successful unittest or pytest run has the published counts."""
    if summary := re.search(r"Ran (\d+) tests.*\s+OK(?: \(skipped=(\d+)\))?$", output):
        total, skipped = map(int, summary.groups("0"))
        passed = total - skipped
    else:
        summary = re.search(r"(?m)^(\d+) passed(?:, (\d+) skipped)?", output)
        assert summary, output[-20_000:]
        passed, skipped = map(int, summary.groups("0"))
    _compare(label, Counter(ok=passed, SKIPPED=skipped), output)


def _compare(label: str, counts: Counter[str], output: str) -> None:
    figure = published()[label]
    assert counts == figure, f"{label}: counted {counts}, published {figure}\n{output[-20_000:]}"
