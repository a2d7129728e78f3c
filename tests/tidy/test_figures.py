"""Every count of upstream tests in the documents is one that a suite checks."""

from __future__ import annotations

import re

import pytest

from tests.suites.records import PAGE
from tests.suites.table import FIGURES, SUITES, files_of
from tests.support import figures
from tests.tidy.source import ROOT

FIGURE = re.compile(
    r"(?<![\w.,-])\d+(?:,\d{3})*\s+(?:[\w-]+\s+|`\S+`\s+){0,3}(?:tests|scenarios|examples)\b"
    r"|(?<![\w.])\d+\s+(?:pass|passed)\b|\bpasses\s+(?:all\s+)?\d|\| Passed \|"
)


def test_each_published_figure_is_named_by_a_test_of_a_suite() -> None:
    suites = [name for name, suite in SUITES.items() if FIGURES in suite.inputs]
    sources = [(ROOT / path).read_text() for name in suites for path in files_of(ROOT, name)]
    checks = "".join(source for source in sources if "figures.check" in source)
    assert [label for label in figures.published() if f'"{label}"' not in checks] == []
    assert set(re.findall(r'figures\.check\w*\("(.*?)"', checks)) <= set(figures.published())


def test_documents_have_no_test_counts_outside_the_checked_tables() -> None:
    unchecked = []
    for path in {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")} - {ROOT / PAGE}:
        text = path.read_text()
        if path.match(f"{FIGURES}-*"):
            text = figures.TABLE.sub("", text)
        unchecked += [f"{path.name}: {figure}" for figure in FIGURE.findall(text)]
    assert unchecked == [], "See 'Conformance figures' in docs/internals/testing.md."


@pytest.mark.parametrize("text", ["All 47 gabbi\ntests", "Of these, 1,895 pass", "passes 40 of 42"])
def test_count_in_prose_is_detected(text: str) -> None:
    assert FIGURE.search(text)


@pytest.mark.parametrize("summary", ["Ran {} tests in 1s\n\nOK\n", "{} passed, 2 deselected in 1s"])
def test_other_count_than_the_published_one_fails(summary: str) -> None:
    count = figures.published()["kombu, SQS"]["ok"]
    figures.check_summary("kombu, SQS", summary.format(count))
    with pytest.raises(AssertionError, match="published"):
        figures.check_summary("kombu, SQS", summary.format(count + 1))
