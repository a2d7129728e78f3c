"""Check that docs/reference/conformance-block.md lists each operation, version and rule."""

from __future__ import annotations

import re
from pathlib import Path

from core.api.action import Action, Actions
from core.api.microversion import version_text
from core.api.route import OWN, PUBLIC, Route
from tests.support.services.block_harness import BlockStorageHarness

PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-block.md"
ROW = re.compile(
    r"^\| `(?P<operation>[A-Z]+ /[^`]*)` \| (?P<since>3\.\d+) \| (?P<rule>[^|]+) \|$", re.MULTILINE
)
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def row_of(route: Route | Action, operation: str) -> tuple[str, str, str]:
    """Return the documentation row expected for a route or action."""
    since = version_text(max(route.since, (3, 0)))
    return operation, since, RULE_LABELS.get(route.rule, f"`{route.rule}`")


def served_operations(harness: BlockStorageHarness) -> list[tuple[str, str, str]]:
    """Return one row per operation, listing each action by name."""
    operations = []
    for route in harness.app.table.routes:
        if "{project_id}" in route.path:
            continue  # Every route also exists without the project ID.
        operation = f"{route.method} {route.path}"
        inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
        if isinstance(inner, Actions):
            operations += [
                row_of(action, f"{operation} {action.name}") for action in inner.actions.values()
            ]
        else:
            operations.append(row_of(route, operation))
    return sorted(operations)


def test_the_page_lists_every_operation_and_no_other(harness: BlockStorageHarness) -> None:
    page = PAGE.read_text()
    listed = [(row["operation"], row["since"], row["rule"]) for row in ROW.finditer(page)]
    expected = served_operations(harness)
    assert sorted(listed) == expected
    assert f"{len(expected)} operations" in page
