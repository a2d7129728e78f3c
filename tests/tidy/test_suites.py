"""The table of suites agrees with the tests and with the documents."""

from __future__ import annotations

import re

import pytest

from tests.suites import page, records
from tests.suites.table import COMMON, SUITES, files_of
from tests.support.plugins.long_plugin import LONG_TESTS
from tests.tidy.source import ROOT, modules


def test_every_long_test_is_in_exactly_one_suite(pytestconfig: pytest.Config) -> None:
    """This checks the tests that the current run has collected, which `make test` does for all."""
    assigned = [path for name in SUITES for path in files_of(ROOT, name)]
    collected = {node_id.partition("::")[0] for node_id in pytestconfig.stash[LONG_TESTS]}
    misplaced = [path for path in collected if assigned.count(path) != 1]
    assert misplaced == [], "Edit the table in tests/suites/table.py."


def test_there_are_at_most_15_suites() -> None:
    assert len(SUITES) <= 15


def test_file_patterns_match_files() -> None:
    patterns = [pattern for suite in SUITES.values() for pattern in suite.patterns.split()]
    unused = [pattern for pattern in patterns if not any(ROOT.glob(f"tests/{pattern}"))]
    assert [pattern for pattern in unused if not pattern.endswith("/*")] == []


def test_inputs_exist_and_include_every_package() -> None:
    inputs = {path for suite in SUITES.values() for path in f"{COMMON} {suite.inputs}".split()}
    assert [prefix for prefix in inputs if not any(ROOT.glob(f"{prefix}*"))] == []
    uncovered = [module.path for module in modules() if not module.path.startswith(tuple(inputs))]
    assert uncovered == ["ringstack/__init__.py"]


def test_results_page_shows_the_records() -> None:
    assert (ROOT / records.PAGE).read_text() == page.render(ROOT), "Run `make results`."
    assert {path.stem for path in (ROOT / records.RESULTS).glob("*.json")} <= set(SUITES)


def test_documents_name_only_existing_suites() -> None:
    text = "".join(path.read_text() for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")))
    assert set(re.findall(r"make\s+long-([a-z][\w-]*)", text)) <= set(SUITES)
