"""Tests of the membership list: admission rules and permanent removal."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.errors import Conflict, Corrupt, NotFound, Refused
from core.rpc.membership import (
    Member,
    Membership,
    Signed,
    decode_signed,
    encode_signed,
    signed_bytes,
)


def member(number: int) -> Member:
    return Member(f"n{number}", f"tls:10.0.0.{number}:7100", number, 1)


MEMBERSHIP = Membership(1, "n1", ()).with_member(member(1)).with_member(member(2))


def test_each_change_increments_the_version() -> None:
    """Nodes compare versions to find the newer list."""
    assert MEMBERSHIP.version == 3
    assert MEMBERSHIP.without("n2").version == 4
    assert MEMBERSHIP.admits("n2")
    assert not MEMBERSHIP.admits("n3")


def test_removed_node_name_cannot_be_reused() -> None:
    """A certificate for that name may still exist."""
    after_removal = MEMBERSHIP.without("n2")
    assert not after_removal.admits("n2")
    assert after_removal.removed == ("n2",)
    with pytest.raises(Conflict, match="was removed"):
        after_removal.with_member(member(2))


def test_names_and_addresses_must_be_unique() -> None:
    """Two nodes with one name would share a failure domain and a certificate."""
    with pytest.raises(Conflict, match="node n2 already exists"):
        MEMBERSHIP.with_member(Member("n2", "tls:h:1", 1, 1))
    with pytest.raises(Conflict, match="another node listens"):
        MEMBERSHIP.with_member(Member("n3", "tls:10.0.0.2:7100", 1, 1))


def test_primary_and_unknown_nodes_cannot_be_removed() -> None:
    """Only the primary node can sign the next list."""
    with pytest.raises(Refused, match="is the primary node"):
        MEMBERSHIP.without("n1")
    with pytest.raises(NotFound):
        MEMBERSHIP.without("n9")


@pytest.mark.parametrize("name", ["", "a/b", "-x", "x" * 65, "a b", "x\n"])
def test_names_invalid_for_the_ring_are_rejected(name: str) -> None:
    """A node without a valid name could not have devices."""
    with pytest.raises(Refused, match="letters"):
        MEMBERSHIP.with_member(Member(name, "tls:h:1", 1, 1))


@pytest.mark.parametrize("address", ["", "h:1", "unix:/x", "tls:h", "tls:h:0", "tls:h:65536"])
def test_unreachable_addresses_are_rejected(address: str) -> None:
    """A node's address must be reachable from another machine."""
    with pytest.raises(Refused, match="HOST:PORT"):
        MEMBERSHIP.with_member(Member("n3", address, 1, 1))


def test_signed_list_round_trips() -> None:
    signed = Signed(MEMBERSHIP.without("n2"), b"s" * 64)
    assert decode_signed(encode_signed(signed)) == signed


def test_file_format_matches_the_documentation() -> None:
    """The file has exactly the keys in docs/reference/formats/node.md, in the same order."""
    text = (Path(__file__).parents[3] / "docs" / "reference" / "formats" / "node.md").read_text()
    table = text[text.index("## The list of nodes") : text.index("## Join tokens")]
    keys = re.findall(r"^\| `(\w+)` \|", table, re.MULTILINE)
    document = json.loads(encode_signed(Signed(MEMBERSHIP, b"s" * 64)))
    assert list(document) == ["roster", "signature"]
    assert list(document["roster"]) == keys
    assert "{" + ", ".join(document["roster"]["members"][0]) + "}" in table
    assert signed_bytes(MEMBERSHIP).startswith(b'ringstack roster\0{"version":3,"keeper":"n1",')


@given(st.binary(max_size=300))
def test_arbitrary_bytes_raise_corrupt(data: bytes) -> None:
    """Decoding never raises another exception."""
    with pytest.raises(Corrupt):
        decode_signed(data)
