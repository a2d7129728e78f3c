"""What a change of the ring would carry."""

from __future__ import annotations

import dataclasses

from apid.operate.cluster_state import ClusterState, bytes_of_moves, health
from cli.cluster.rebalance import show_health
from objectd.wire import PiecesRow
from ring.build import build, build_all
from store.rebalance.measure import measure
from store.repair.plan import Table
from tests.model import rings


def test_a_copy_more_carries_what_the_others_hold() -> None:
    """From one copy to three: everything twice."""
    begun = rings.draft(rings.devices(1, 1, 1), widths=(1,), part_power=4)
    epoch = build(begun, None).epoch
    rows = {
        (0, partition, 0): PiecesRow(0, partition, 0, 1, 100, bytes(16)) for partition in range(16)
    }
    settings = dataclasses.replace(begun.settings, index_replicas=3)
    wanted = dataclasses.replace(
        begun, settings=settings, policies=rings.policies(3), devices=rings.devices(1, 3, 1)
    )
    size = bytes_of_moves(epoch, {0: Table(rows, {})})
    moves = [move for change in build_all(wanted, epoch) for move in change.moves]
    assert sum(map(size, moves)) == 2 * 16 * 100


def test_a_device_that_learns_again_is_no_whole_replica() -> None:
    """With another one away nothing could be read, so nobody is told that all is well."""
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=4), None).epoch
    tables = {number: Table({}, {}) for number in range(3)}
    for doubt in (0, 7):
        said: list[str] = []
        show_health(
            health(ClusterState(epoch, tables, measure(epoch, tables), {0: 0, 1: doubt, 2: 0})),
            said.append,
        )
        assert len(said) == 1
        assert ("Device d1 may have forgotten records" in said[0]) == bool(doubt)
