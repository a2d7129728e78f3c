"""Tests of the stack dependency drawing."""

from __future__ import annotations

from typing import Any

from ringstack.dashboard.charts.stack_graph import NODE_WIDTH, NODES_MAX, layout


def stack_resources(needs: dict[str, str], status: str = "CREATE_COMPLETE") -> list[dict[str, Any]]:
    """Return resources as the API lists them.

    Each value of `needs` is a string of one-letter dependency names.
    """
    return [
        {
            "resource_name": name,
            "resource_status": status,
            "required_by": [dependent for dependent in needs if name in needs[dependent]],
        }
        for name in needs
    ]


def test_resource_is_drawn_right_of_its_dependencies() -> None:
    """Each is as close to its dependents as possible, and transitive edges are omitted."""
    drawing = layout(stack_resources({"a": "", "b": "a", "c": "ab", "d": "", "e": "cd"}))
    assert drawing is not None
    columns = {position.name: position.x // NODE_WIDTH for position in drawing.positions}
    assert columns == {"a": 0, "b": 1, "c": 2, "d": 2, "e": 3}
    assert len(drawing.lines) == 4
    assert len({(position.x, position.y) for position in drawing.positions}) == 5


def test_empty_or_oversized_stack_is_not_drawn() -> None:
    assert layout([]) is None
    assert layout(stack_resources({f"r{number}": "" for number in range(NODES_MAX + 1)})) is None
    cycle = layout(stack_resources({"a": "b", "b": "a"}))
    assert cycle is not None
    assert len(cycle.positions) == 2
