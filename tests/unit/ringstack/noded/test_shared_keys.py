"""Tests that keys reach every node, and that no key in use is ever discarded."""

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
from ringstack.noded.shared_keys import Secrets, SharedKeys, keyring_after_exchange, newest_keyring

ENV = RealEnv()
NODES = 3  # Node 0 is the primary node.


def rotated(secrets: Secrets, new_key: bytes) -> Secrets:
    """Rotate keys like `keyring.rotate`, without removing any."""
    old_keys = {number: secret for number, secret in secrets.items() if number}
    return old_keys | {max(old_keys) + 1: secrets[0], 0: new_key}


def exchange_keys(
    nodes: list[Secrets], requester: int, responder: int, *, expiring: bool = False
) -> None:
    """Let one node fetch another's keys. Only exchanges with the primary node happen."""
    if 0 in {requester, responder} and requester != responder:
        nodes[requester] = keyring_after_exchange(
            nodes[requester], nodes[responder], expiring=expiring, is_primary=requester == 0
        )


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
def test_all_nodes_converge_on_all_keys(steps: list[tuple[str, int, int]]) -> None:
    """Any node may rotate or be restored from an older copy, including the primary.

    Keys that other nodes still have must be recovered.
    """
    names = (b"%d" % number for number in itertools.count())
    nodes: list[Secrets] = [{1: b"a%d" % node, 0: b"s%d" % node} for node in range(NODES)]
    copy = list(nodes)
    used_keys = {nodes[node][1] for node in range(NODES)}
    for action, node, other in steps:
        if action == "rotate":
            nodes[node] = rotated(nodes[node], next(names))
        elif action == "ask":
            before = set(nodes[node].values())
            exchange_keys(nodes, node, other)
            assert before <= set(nodes[node].values())
        elif action == "copy":
            copy = list(nodes)
        else:
            nodes[node] = copy[node]
        used_keys |= {secrets[max(secrets)] for secrets in nodes}
    surviving_keys = set[bytes]().union(*(set(secrets.values()) for secrets in nodes)) & used_keys
    newest = nodes[0][max(nodes[0])]
    for _ in range(2):
        for requester, responder in itertools.permutations(range(NODES), 2):
            exchange_keys(nodes, requester, responder)
    assert surviving_keys <= {secret for number, secret in nodes[0].items() if number} | {
        nodes[0][0]
    }
    assert nodes[1] == nodes[2] == nodes[0]
    assert nodes[0][max(nodes[0])] == newest


def test_only_the_primary_node_determines_token_keys() -> None:
    """Old tokens must be rejected on all nodes, and other nodes cannot add token keys."""
    primary_keys, other = {2: b"b", 3: b"c", 0: b"d"}, {1: b"a", 9: b"x", 0: b"y"}
    nodes: list[Secrets] = [primary_keys, other, other]
    exchange_keys(nodes, 0, 1, expiring=True)
    exchange_keys(nodes, 1, 0, expiring=True)
    assert nodes == [primary_keys, primary_keys, other]


def test_nodes_exchange_key_files(tmp_path: Path) -> None:
    """This covers a cluster that predates object encryption, and then a rotation."""
    primary_node, other = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    for directory in (primary_node.object_keys, primary_node.volume_keys, other.volume_keys):
        keyring.create(directory, ENV)
    keys_before_merge = keyring.read(other.volume_keys)
    primary_keys, other_keys = SharedKeys(primary_node), SharedKeys(other)
    for _ in range(2):
        assert primary_keys.digest() != other_keys.digest()
        primary_keys.merge(other_keys.read(), is_primary=True)
        assert other_keys.merge(primary_keys.read(), is_primary=False)
        assert primary_keys.digest() == other_keys.digest()
        assert set(keys_before_merge.values()) <= set(
            keyring.read(primary_node.volume_keys).values()
        )
        keyring.rotate(primary_node.object_keys, ENV, 100)
    assert all(path.stat().st_mode & 0o077 == 0 for path in other.object_keys.iterdir())


def test_invalid_keys_are_not_accepted(tmp_path: Path) -> None:
    """Keys of an unknown type are ignored."""
    installation = Installation(tmp_path)
    keys = SharedKeys(installation)
    with pytest.raises(Corrupt):
        keys.merge({"objects": {1: b"short"}}, is_primary=False)
    assert not keys.merge({"../x": {1: b"k" * 32}}, is_primary=False)
    assert not (tmp_path / "x").exists()


def test_unreadable_keys_do_not_block_other_key_types(tmp_path: Path) -> None:
    """The keys are exchanged again once they are readable."""
    primary_node, other = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    for directory in (primary_node.keys, primary_node.object_keys):
        keyring.create(directory, ENV)
    primary_keys, other_keys = SharedKeys(primary_node), SharedKeys(other)
    other_keys.merge(primary_keys.read(), is_primary=False)
    (other.keys / "1").chmod(0o644)
    for directory in (primary_node.keys, primary_node.object_keys):
        keyring.rotate(directory, ENV)
    assert other_keys.merge(primary_keys.read(), is_primary=False) == ["objects"]
    assert primary_keys.digest() != other_keys.digest()
    (other.keys / "1").chmod(0o600)
    assert other_keys.merge(primary_keys.read(), is_primary=False) == ["token"]
    assert primary_keys.digest() == other_keys.digest()


@given(STEPS)
def test_controllers_converge_without_losing_a_key(steps: list[tuple[str, int, int]]) -> None:
    """Node 0 is the database, which wins a tie. Restores can fork the sequence of rotations."""
    names = (b"%d" % number for number in itertools.count())
    nodes: list[Secrets] = [{1: b"a%d" % node, 0: b"s%d" % node} for node in range(NODES)]
    copy = list(nodes)

    def synchronize(node: int) -> None:
        nodes[0] = newest_keyring(nodes[0], nodes[node], expiring=False)
        nodes[node] = newest_keyring(nodes[0], nodes[node], expiring=False)

    for action, node, other in steps:
        if action == "rotate":
            synchronize(node)
            nodes[0] = rotated(nodes[0], next(names))
        elif action == "ask":
            nodes[node] = newest_keyring(nodes[node], nodes[other], expiring=False)
        elif action == "copy":
            copy = list(nodes)
        else:
            nodes[node] = copy[node]
    all_keys = {secret for secrets in nodes for secret in secrets.values()}
    for node in (*range(NODES), *range(NODES)):
        synchronize(node)
    assert nodes == [nodes[0]] * NODES
    assert set(nodes[0].values()) == all_keys


def test_highest_number_decides_between_expiring_keyrings() -> None:
    old, new = {1: b"a", 0: b"b"}, {2: b"b", 0: b"c"}
    assert newest_keyring(old, new, expiring=True) == newest_keyring(new, old, expiring=True) == new
