"""Tests that docs/reference/conformance-alarming.md lists each operation with its policy rule."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.route import OWN, PUBLIC
from ringstack.services.telemetry.alarms.app import routes_of
from tests.support.services.telemetry_harness import TelemetryHarness

PAGE = Path(__file__).parents[6] / "docs" / "reference/conformance-alarming.md"
ROW = re.compile(r"^\| `([A-Z]+ /[^`]*)` \| ([^|]+) \|$", re.MULTILINE)
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def test_the_page_lists_every_operation(harness: TelemetryHarness) -> None:
    """The page is compared with the routing table."""
    page, routes = PAGE.read_text(), routes_of(harness.meterd)
    expected = sorted(
        (f"{route.method} {route.path}", RULE_LABELS.get(route.rule, f"`{route.rule}`"))
        for route in routes
    )
    assert sorted(ROW.findall(page)) == expected
    assert f"{len(expected)} operations" in page
