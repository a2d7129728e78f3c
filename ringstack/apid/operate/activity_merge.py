"""The combination of several nodes' audit log pages into one page."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from core.observability.audit_search import Page
from core.observability.log_reader import Record

# The marker of each node whose search is incomplete. None stands for a node that did not respond.
Markers = dict[str, str | None]


class MergedPage(NamedTuple):
    """Events with their nodes, newest first, and the markers of the nodes that have more."""

    events: list[tuple[str, Record]]
    markers: dict[str, str]
    searched_to: str


def merge_pages(pages: Mapping[str, Page], limit: int) -> MergedPage:
    """Return the newest `limit` events of the nodes' pages.

    An event waits for a later page while another node has not searched back to its time.
    """
    horizon = max((page.searched_to for page in pages.values() if page.marker), default="")
    taken = dict.fromkeys(pages, 0)
    events: list[tuple[str, Record]] = []
    while len(events) < limit:
        heads = {
            node: page.events[taken[node]]
            for node, page in pages.items()
            if taken[node] < len(page.events)
            and (page.events[taken[node]]["time"] >= horizon or page.searched_to == horizon)
        }
        if not heads:
            break
        node = max(heads, key=lambda name: heads[name]["time"])
        events.append((node, heads[node]))
        taken[node] += 1
    markers = {}
    for node, page in pages.items():
        if marker := (*page.event_markers, page.marker)[taken[node]]:
            markers[node] = marker
    oldest = min(filter(None, (page.searched_to for page in pages.values())), default="")
    is_full = len(events) == limit and len(pages) > 1
    return MergedPage(events, markers, events[-1][1]["time"] if is_full else horizon or oldest)


def encode_markers(markers: Markers) -> str:
    """Return the nodes' markers as one marker for a URL."""
    return base64.urlsafe_b64encode(msgspec.json.encode(markers)).decode().rstrip("=")


def decode_markers(marker: str) -> Markers:
    """Reverse `encode_markers`, or raise Refused."""
    try:
        return msgspec.json.decode(base64.urlsafe_b64decode(marker + "=="), type=Markers)
    except (ValueError, *DECODE_ERRORS):
        text = "The marker is invalid. Start again from the newest events."
        raise Refused("BadMarker", text) from None
