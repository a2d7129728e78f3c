"""docs/reference/conformance-identity.md must list each operation with its policy rule."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.route import OWN, PUBLIC
from tests.support.services.identity_harness import IdentityHarness

PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-identity.md"
ROW = re.compile(r"^\| `(?P<method>[A-Z]+) (?P<path>[^`]+)` \| (?P<rule>[^|]+) \|$", re.MULTILINE)
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def test_page_lists_exactly_the_served_operations(harness: IdentityHarness) -> None:
    """The page is compared with the routing table."""
    page = PAGE.read_text()
    listed = [(row["method"], row["path"], row["rule"]) for row in ROW.finditer(page)]
    served = [
        (route.method, route.path, RULE_LABELS.get(route.rule, f"`{route.rule}`"))
        for route in harness.app.table.routes
    ]
    assert sorted(listed) == sorted(served)
    assert f"{len(served)} operations" in page
