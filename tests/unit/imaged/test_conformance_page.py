"""Tests that docs/reference/conformance-image.md lists each operation with its policy rule."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.route import OWN, PUBLIC
from tests.support.services.image_harness import ImageHarness

PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-image.md"
ROW = re.compile(r"^\| `(?P<method>[A-Z]+) (?P<path>[^`]+)` \| (?P<rule>[^|]+) \|$", re.MULTILINE)
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def test_page_lists_exactly_the_served_operations(tmp_path: Path) -> None:
    """The page is compared with the routing table."""
    harness = ImageHarness(tmp_path)
    page = PAGE.read_text()
    listed = [(row["method"], row["path"], row["rule"]) for row in ROW.finditer(page)]
    served = [
        (route.method, route.path, RULE_LABELS.get(route.rule, f"`{route.rule}`"))
        for route in harness.app.table.routes
    ]
    rule_names = harness.library.policy.names
    harness.close()
    assert sorted(listed) == sorted(served)
    assert f"{len(served)} operations" in page
    assert {rule.strip("`") for _, _, rule in listed} - {*RULE_LABELS.values()} <= rule_names
