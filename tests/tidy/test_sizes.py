"""Source modules stay short enough to read in one sitting."""

from __future__ import annotations

from tests.tidy.source import modules

MAX_LINES = 600


def test_no_module_exceeds_the_line_limit() -> None:
    oversized = [str(m.path) for m in modules() if len(m.text.splitlines()) > MAX_LINES]
    assert oversized == []
