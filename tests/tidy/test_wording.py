"""The project's text stays within its limits for vague words and vague names."""

from __future__ import annotations

import pytest

from tests.tidy.documents import documents
from tests.tidy.source import PACKAGES, ROOT
from tests.tidy.wording import files_below, measure

VAGUE_WORDS_PER_10K_MAX = 20
VAGUE_NAMES_PER_1K_LINES_MAX = 2
ADVICE = "Run `python -m tests.tidy.wording PATH`, and see the writing rules in CONTRIBUTING.md."


@pytest.mark.parametrize("package", [*PACKAGES, "tests"])
def test_source_uses_standard_terms(package: str) -> None:
    report = measure(files_below(ROOT / package, (".py", ".html")))
    assert report.words_per_10k <= VAGUE_WORDS_PER_10K_MAX, ADVICE
    assert report.names_per_1k_lines <= VAGUE_NAMES_PER_1K_LINES_MAX, ADVICE


def test_documents_use_standard_terms() -> None:
    assert measure(documents()).words_per_10k <= VAGUE_WORDS_PER_10K_MAX, ADVICE
