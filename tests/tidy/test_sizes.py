"""Source modules stay short enough to read in one sitting."""

from __future__ import annotations

from collections import Counter

from tests.tidy.source import PACKAGES, modules

MAX_LINES = 600
MAX_MODULES = 35


def test_no_module_exceeds_the_line_limit() -> None:
    oversized = [str(m.path) for m in modules() if len(m.text.splitlines()) > MAX_LINES]
    assert oversized == []


def test_no_directory_exceeds_the_module_limit() -> None:
    counts = Counter(module.path.rpartition("/")[0] for module in modules(*PACKAGES, "tests"))
    assert [directory for directory, count in counts.items() if count > MAX_MODULES] == []
