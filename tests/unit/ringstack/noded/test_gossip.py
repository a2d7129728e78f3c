"""Tests for gossip in clusters that are too large to poll every node in each round."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from bench.cluster_model import gossip_rounds
from core.real import RealEnv
from core.rpc.link import Link
from core.rpc.mtls import Trust
from ring.build import build_all
from ring.store import RingStore
from ringstack.noded import gossip, wire
from ringstack.noded.gossip import Gossip
from ringstack.noded.peer_rotation import (
    FANOUT,
    PRIMARY_CYCLE_ROUNDS,
    PeerRotation,
    peers_per_round,
)
from store.sweep.agent import sweeping_node
from tests.unit.ringstack.noded.cluster import add_node, create_primary


@pytest.mark.parametrize("peer_count", [0, 1, 3, 4, 31, 999])
def test_primary_node_polls_every_peer_within_its_cycle(peer_count: int) -> None:
    names, rotation = [f"n{number}" for number in range(peer_count)], PeerRotation(1)
    count = peers_per_round(peer_count, is_primary=True)
    rounds = [rotation.take(names, count) for _ in range(PRIMARY_CYCLE_ROUNDS)]
    assert {name for polled in rounds for name in polled} == set(names)
    assert all(len(set(polled)) == count for polled in rounds)


def test_update_reaches_a_hundred_nodes_in_a_few_rounds() -> None:
    assert max(gossip_rounds(100, seed) for seed in range(10)) <= 8


def test_round_polls_a_few_peers_and_the_primary_node_if_keys_differ(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each peer is also reported as returned exactly once."""
    alpha = create_primary(tmp_path / "alpha")
    for number in range(6):
        node = add_node(alpha, tmp_path / f"n{number}", f"n{number}", f"127.0.0.1:{7200 + number}")
    calls: list[tuple[str, int]] = []
    returned: list[str] = []
    keys = [b""]

    async def call_node(link: Link, operation: int) -> bytes:
        calls.append((link.node, operation))
        status = wire.NodeStatus(link.node, 0, 0, keys=keys[0])
        return wire.encode(status if operation == wire.STATUS else {})

    def on_return(names: set[str]) -> bool:
        returned.extend(names)
        return True

    monkeypatch.setattr(gossip, "call_node", call_node)
    monkeypatch.setattr(Link, "start", lambda _: None)

    async def scenario() -> None:
        poller = Gossip(RealEnv(), node, Trust(node.identity), lambda _: None, on_return)
        await poller.poll_once()
        for _ in range(3):
            calls.clear()
            await poller.poll_once()
            assert len(calls) == FANOUT
        assert sorted(returned) == ["alpha", *(f"n{number}" for number in range(5))]
        for digest in (b"1", b"2"):  # Only one of two rounds has the primary node in turn.
            keys[0] = digest
            calls.clear()
            await poller.poll_once()
            assert [name for name, operation in calls if operation == wire.KEYS] == ["alpha"]

    asyncio.run(scenario())


def test_sweeps_move_to_the_next_node_once_a_node_stays_unreachable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alpha = create_primary(tmp_path / "alpha")
    beta = add_node(alpha, tmp_path / "beta", "beta")
    rings = RingStore(alpha.ring)
    epoch = build_all(rings.draft(), rings.current())[-1].epoch
    monkeypatch.setattr(Link, "start", lambda _: None)

    async def scenario() -> None:
        poller = Gossip(RealEnv(), beta, Trust(beta.identity), lambda _: None)
        await poller.poll_once()
        assert sweeping_node(epoch, poller.is_reachable) == "alpha"
        monkeypatch.setattr(gossip, "DOWN_AFTER_S", 0.0)
        assert sweeping_node(epoch, poller.is_reachable) == "beta"
        poller.close()

    asyncio.run(scenario())
