"""Keys reach every node, and no node gives up one that may have sealed something."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.auth import keyring
from core.errors import Corrupt
from core.installation import Installation
from core.real import RealEnv
from noded.shared_keys import Secrets, SharedKeys, succeeded

ENV = RealEnv()
NODES = 3  # the first is the keeper


def rotated(secrets: Secrets, fresh: bytes) -> Secrets:
    """As `keyring.rotate` does where nothing is removed."""
    kept = {number: secret for number, secret in secrets.items() if number}
    return kept | {max(kept) + 1: secrets[0], 0: fresh}


def exchanged(nodes: list[Secrets], asking: int, asked: int, *, ends: bool = False) -> None:
    """Only the keeper asks everybody, and is asked by everybody."""
    if 0 in {asking, asked} and asking != asked:
        nodes[asking] = succeeded(nodes[asking], nodes[asked], ends=ends, is_keeper=asking == 0)


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("rotate"), st.integers(0, NODES - 1), st.just(0)),
        st.tuples(st.just("ask"), st.integers(0, NODES - 1), st.integers(0, NODES - 1)),
        st.tuples(st.just("copy"), st.just(0), st.just(0)),
        st.tuples(st.just("put back"), st.integers(0, NODES - 1), st.just(0)),
    ),
    max_size=25,
)


@given(STEPS)
def test_all_nodes_end_with_all_keys(steps: list[tuple[str, int, int]]) -> None:
    """Whoever rotates, and whichever node is put back to an older copy, the keeper included: what others still have comes back."""
    names = (b"%d" % number for number in itertools.count())
    nodes: list[Secrets] = [{1: b"a%d" % node, 0: b"s%d" % node} for node in range(NODES)]
    copy = list(nodes)
    have_sealed = {nodes[node][1] for node in range(NODES)}
    for what, node, other in steps:
        if what == "rotate":
            nodes[node] = rotated(nodes[node], next(names))
        elif what == "ask":
            before = set(nodes[node].values())
            exchanged(nodes, node, other)
            assert before <= set(nodes[node].values())
        elif what == "copy":
            copy = list(nodes)
        else:
            nodes[node] = copy[node]
        have_sealed |= {secrets[max(secrets)] for secrets in nodes}
    there = set[bytes]().union(*(set(secrets.values()) for secrets in nodes)) & have_sealed
    newest = nodes[0][max(nodes[0])]
    for _ in range(2):
        for asking, asked in itertools.permutations(range(NODES), 2):
            exchanged(nodes, asking, asked)
    assert there <= {secret for number, secret in nodes[0].items() if number} | {nodes[0][0]}
    assert nodes[1] == nodes[2] == nodes[0]
    assert nodes[0][max(nodes[0])] == newest


def test_keys_of_tokens_are_the_keepers_alone() -> None:
    """Old tokens are refused on all nodes, not only where keys were rotated; nobody else can make any count."""
    keeper, other = {2: b"b", 3: b"c", 0: b"d"}, {1: b"a", 9: b"x", 0: b"y"}
    nodes: list[Secrets] = [keeper, other, other]
    exchanged(nodes, 0, 1, ends=True)
    exchanged(nodes, 1, 0, ends=True)
    assert nodes == [keeper, keeper, other]


def test_a_node_takes_what_another_has(tmp_path: Path) -> None:
    """From files to files: a cluster that is older than encrypted objects, and a rotation."""
    keeper, other = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    for directory in (keeper.object_keys, keeper.volume_keys, other.volume_keys):
        keyring.create(directory, ENV)
    apart = keyring.read(other.volume_keys)
    ours, theirs = SharedKeys(keeper), SharedKeys(other)
    for _ in range(2):
        assert ours.digest() != theirs.digest()
        ours.take(theirs.read(), is_keeper=True)
        assert theirs.take(ours.read(), is_keeper=False)
        assert ours.digest() == theirs.digest()
        assert set(apart.values()) <= set(keyring.read(keeper.volume_keys).values())
        keyring.rotate(keeper.object_keys, ENV, 100)
    assert all(path.stat().st_mode & 0o077 == 0 for path in other.object_keys.iterdir())


def test_what_is_no_key_is_not_taken(tmp_path: Path) -> None:
    """Nor is a kind that is not known here."""
    installation = Installation(tmp_path)
    keys = SharedKeys(installation)
    with pytest.raises(Corrupt):
        keys.take({"objects": {1: b"short"}}, is_keeper=False)
    assert not keys.take({"../x": {1: b"k" * 32}}, is_keeper=False)
    assert not (tmp_path / "x").exists()


def test_keys_that_cannot_be_read_hold_up_no_others(tmp_path: Path) -> None:
    """And once they can be, they are exchanged again."""
    keeper, other = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    for directory in (keeper.keys, keeper.object_keys):
        keyring.create(directory, ENV)
    ours, theirs = SharedKeys(keeper), SharedKeys(other)
    theirs.take(ours.read(), is_keeper=False)
    (other.keys / "1").chmod(0o644)
    for directory in (keeper.keys, keeper.object_keys):
        keyring.rotate(directory, ENV)
    assert theirs.take(ours.read(), is_keeper=False) == ["objects"]
    assert ours.digest() != theirs.digest()
    (other.keys / "1").chmod(0o600)
    assert theirs.take(ours.read(), is_keeper=False) == ["token"]
    assert ours.digest() == theirs.digest()
