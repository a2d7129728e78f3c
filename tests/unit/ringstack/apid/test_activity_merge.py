"""Tests of paging through the audit logs of several nodes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from core.errors import Refused
from core.observability import audit_search
from core.observability.audit_search import Search, search_page
from core.observability.log import format_time
from core.observability.log_reader import REQUIRED_FIELDS
from ringstack.apid.operate.activity_merge import decode_markers, encode_markers, merge_pages

SECONDS = {"a": [1, 2, 3, 3, 9, 20], "b": [3, 4, 5, 6, 7, 8, 10, 11], "c": []}


@pytest.mark.parametrize("limit", [1, 3, 50])
@pytest.mark.parametrize("lines_max", [1, 2, 100])
def test_every_event_appears_once_and_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: int, lines_max: int
) -> None:
    monkeypatch.setattr(audit_search, "LINES_MAX", lines_max)
    for node, seconds in SECONDS.items():
        events = [
            dict.fromkeys(REQUIRED_FIELDS["audit"], "")
            | {"time": format_time(second * 10**6), "type": "audit", "second": second}
            for second in seconds
        ]
        (tmp_path / node).mkdir()
        (tmp_path / node / "changes.log").write_text("".join(f"{json.dumps(e)}\n" for e in events))
    search = Search(["changes"], lambda event: event["second"] not in {6, 7, 8})
    markers, listed = dict.fromkeys(SECONDS, ""), []
    while markers:
        pages = {n: search_page(tmp_path / n, search, limit, m) for n, m in markers.items()}
        page = merge_pages(pages, limit)
        assert len(page.events) <= limit
        assert page.markers != markers
        listed += [event["second"] for _, event in page.events]
        markers = page.markers
    assert listed == [20, 11, 10, 9, 5, 4, 3, 3, 3, 2, 1]


def test_markers_round_trip_and_other_text_is_rejected() -> None:
    assert decode_markers(encode_markers({"a": "1-2", "b": None})) == {"a": "1-2", "b": None}
    for marker in ("1-2.3-4", "é", "W10"):
        with pytest.raises(Refused):
            decode_markers(marker)
