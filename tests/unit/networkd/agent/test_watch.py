"""Tests for parsing rtnetlink notifications about removed interfaces."""

from __future__ import annotations

import struct

from hypothesis import given
from hypothesis import strategies as st

from networkd.agent.watch import DELLINK, IFNAME, removed_links


def message(kind: int, name: str) -> bytes:
    """Build an rtnetlink message with one attribute before the interface name."""
    text = name.encode() + b"\0"
    attributes = struct.pack("=HHI", 8, 4, 1500) + struct.pack("=HH", 4 + len(text), IFNAME) + text
    attributes += b"\0" * (-len(attributes) % 4)
    return struct.pack("=IHHII", 32 + len(attributes), kind, 0, 0, 0) + b"\0" * 16 + attributes


def test_only_removed_interfaces_are_reported() -> None:
    """One datagram may contain several messages."""
    data = message(DELLINK, "tap1") + message(16, "tap2") + message(DELLINK, "leg12345678-01")
    assert list(removed_links(data)) == ["tap1", "leg12345678-01"]


@given(st.binary(max_size=100), st.integers(0, 60))
def test_any_datagram_is_parsed_without_error(data: bytes, cut: int) -> None:
    """Parsing must terminate on truncated or malformed input."""
    list(removed_links(data))
    list(removed_links(message(DELLINK, "tap1")[:cut] + data))
