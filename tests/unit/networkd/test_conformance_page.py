"""Tests that docs/reference/conformance-network.md lists all operations and extensions."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.route import OWN, PUBLIC
from networkd.api.extensions import EXTENSIONS
from tests.support.services.network_harness import NetworkHarness

PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-network.md"
ROW = re.compile(r"^\| `(?P<operation>[A-Z]+ /[^`]*)` \| (?P<rule>[^|]+) \|$", re.MULTILINE)
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def served_operations(harness: NetworkHarness) -> list[tuple[str, str]]:
    """Return every operation with its access rule."""
    return sorted(
        (f"{route.method} {route.path}", RULE_LABELS.get(route.rule, f"`{route.rule}`"))
        for route in harness.app.table.routes
    )


def test_the_page_lists_every_operation_and_no_other(shared_harness: NetworkHarness) -> None:
    """The page must match the routing table."""
    page = PAGE.read_text()
    listed = [(row["operation"], row["rule"]) for row in ROW.finditer(page)]
    expected = served_operations(shared_harness)
    assert sorted(listed) == expected
    assert f"{len(expected)} operations" in page


def test_the_page_lists_every_extension(shared_harness: NetworkHarness) -> None:
    """Extensions are listed by alias in sorted order."""
    page = PAGE.read_text()
    listed = page.partition("## Extensions")[2].partition("## ")[0]
    assert re.findall(r"`([a-z0-9_-]+)`", listed) == sorted(EXTENSIONS)
    assert f"{len(EXTENSIONS)} extensions" in page
