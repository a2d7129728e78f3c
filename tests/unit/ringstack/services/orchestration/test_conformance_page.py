"""Checks that docs/reference/conformance-orchestration.md lists all routes, rules and types."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.route import PUBLIC
from ringstack.services.orchestration.resources.registry import RESOURCE_TYPES
from tests.support.services.orchestration_harness import OrchestrationHarness

PAGE = Path(__file__).parents[5] / "docs" / "reference/conformance-orchestration.md"
ROW = re.compile(r"^\| `([A-Z]+ /[^`]*)` \| ([^|]+) \|$", re.MULTILINE)


def test_the_page_lists_every_operation_and_type(tmp_path: Path) -> None:
    """The page is compared with the routing table."""
    harness, page = OrchestrationHarness(tmp_path), PAGE.read_text()
    expected = sorted(
        (
            f"{route.method} {route.path}",
            "none (public)" if route.rule == PUBLIC else f"`{route.rule}`",
        )
        for route in harness.apps["/orchestration"].table.routes
    )
    harness.close()
    assert sorted(ROW.findall(page)) == expected
    assert f"{len(expected)} operations" in page
    assert [name for name in RESOURCE_TYPES if f"`{name}`" not in page] == []
