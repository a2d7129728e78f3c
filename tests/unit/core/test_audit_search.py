"""Tests of the backward search of the audit log."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

import pytest

from core.errors import Refused
from core.observability import audit_search
from core.observability.audit_search import Search, search_page
from core.observability.log import format_time

EVERYTHING = Search(("changes", "refused", "absent"), lambda _: True)


def write(path: Path, numbers: Iterable[int]) -> None:
    """Append one event for each number, which is also its time in seconds."""
    event = {"type": "audit", "action": "POST", "result": "success", "resource": "x" * 200}
    with path.open("a") as file:
        for number in numbers:
            file.write(
                json.dumps({"time": format_time(number * 10**6), **event, "n": number}) + "\n"
            )


def pages(directory: Path, search: Search, limit: int, marker: str | None = "") -> list[list[int]]:
    numbers = []
    while marker is not None:
        events, marker, *_ = search_page(directory, search, limit, marker)
        numbers.append([event["n"] for event in events])
    return numbers


def test_paging_returns_each_event_once_across_a_rotation(tmp_path: Path) -> None:
    """Lines that are damaged or out of order do not cause an event to be skipped."""
    active = tmp_path / "changes.log"
    write(tmp_path / "changes.log.1", range(0, 600, 2))
    active.write_bytes(bytes(70_000) + b"\n")
    write(active, (602, 600, *range(604, 1200, 2)))
    write(tmp_path / "refused.log", range(1, 1200, 2))
    first = search_page(tmp_path, EVERYTHING, 70)
    assert [event["n"] for event in first.events] == list(range(1199, 1129, -1))
    active.rename(tmp_path / "changes.log.2")
    write(active, [5000])
    rest = [number for page in pages(tmp_path, EVERYTHING, 70, first.marker) for number in page]
    assert sorted(rest) == list(range(1130))


def test_each_step_examines_a_bounded_number_of_lines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A time range is found without reading the newer events."""
    monkeypatch.setattr(audit_search, "LINES_MAX", 1000)
    write(tmp_path / "changes.log.1", range(2500))
    write(tmp_path / "changes.log", range(2500, 3500))
    rare = EVERYTHING._replace(matches=lambda event: event["n"] == 7)
    assert pages(tmp_path, rare, 10) == [[], [], [], [7]]
    period = EVERYTHING._replace(since=format_time(700 * 10**6), until=format_time(703 * 10**6))
    assert pages(tmp_path, period, 10) == [[702, 701, 700]]


@pytest.mark.parametrize("marker", ["x", "1-1", "1-1.1-1.1-1.1-1", "1-1.1-1.1--1"])
def test_invalid_marker_is_rejected(tmp_path: Path, marker: str) -> None:
    with pytest.raises(Refused):
        search_page(tmp_path, EVERYTHING, 10, marker)
