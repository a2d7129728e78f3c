"""The drawing of a stack."""

from __future__ import annotations

from typing import Any

from dashboard.charts.stack_graph import DRAWN_MAX, WIDE, drawing


def listed(needs: dict[str, str], status: str = "CREATE_COMPLETE") -> list[dict[str, Any]]:
    """Resources as the API lists them; each has a text of the names that it needs."""
    return [
        {
            "resource_name": name,
            "resource_status": status,
            "required_by": [one for one in needs if name in needs[one]],
        }
        for name in needs
    ]


def test_each_stands_right_of_what_it_needs() -> None:
    """As near as it can, and without lines that others say already."""
    drawn = drawing(listed({"a": "", "b": "a", "c": "ab", "d": "", "e": "cd"}))
    assert drawn is not None
    columns = {place.name: place.x // WIDE for place in drawn.places}
    assert columns == {"a": 0, "b": 1, "c": 2, "d": 2, "e": 3}
    assert len(drawn.lines) == 4
    assert len({(place.x, place.y) for place in drawn.places}) == 5


def test_what_nobody_can_look_at_is_not_drawn() -> None:
    assert drawing([]) is None
    assert drawing(listed({f"r{at}": "" for at in range(DRAWN_MAX + 1)})) is None
    circle = drawing(listed({"a": "b", "b": "a"}))
    assert circle is not None
    assert len(circle.places) == 2
