"""Tests of the data volume and health reported for ring changes."""

from __future__ import annotations

import dataclasses

from objectd.maintenance_wire import PiecesRow
from ring.build import build, build_all
from ringstack.apid.operate.cluster_state import ClusterState, bytes_of_moves, health
from ringstack.cli.cluster.rebalance import show_health
from store.rebalance.measure import measure
from store.repair.plan import DeviceSummary
from tests.model import rings


def test_each_added_replica_copies_all_data() -> None:
    """Going from one replica to three copies everything twice."""
    initial_draft = rings.draft(rings.devices(1, 1, 1), widths=(1,), part_power=4)
    epoch = build(initial_draft, None).epoch
    rows = {
        (0, partition, 0): PiecesRow(0, partition, 0, 1, 100, bytes(16)) for partition in range(16)
    }
    settings = dataclasses.replace(initial_draft.settings, index_replicas=3)
    target_draft = dataclasses.replace(
        initial_draft, settings=settings, policies=rings.policies(3), devices=rings.devices(1, 3, 1)
    )
    size = bytes_of_moves(epoch, {0: DeviceSummary(rows, {})})
    moves = [move for change in build_all(target_draft, epoch) for move in change.moves]
    assert sum(map(size, moves)) == 2 * 16 * 100


def test_recovering_device_is_not_reported_as_healthy() -> None:
    """If another device failed now, its data could not be read."""
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=4), None).epoch
    tables = {number: DeviceSummary({}, {}) for number in range(3)}
    for doubt in (0, 7):
        lines: list[str] = []
        show_health(
            health(ClusterState(epoch, tables, measure(epoch, tables), {0: 0, 1: doubt, 2: 0})),
            lines.append,
        )
        assert len(lines) == 1
        assert ("Device d1 may have lost records" in lines[0]) == bool(doubt)
