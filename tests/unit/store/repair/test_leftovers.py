"""Tests that a ring change waits for missing fragments only if they can be rebuilt."""

from __future__ import annotations

import pytest

from objectd.maintenance_wire import PiecesRow
from ring.build import build
from ring.draft import Draft
from ring.policy import Policy
from ring.settings import Settings
from store.rebalance.measure import movement
from store.repair.plan import DeviceSummary
from tests.model import rings

POLICY = Policy(0, "coded", "erasure", data=2, parity=1, codec="zfec", is_default=True)


@pytest.mark.parametrize(("fragments_left", "is_done"), [(1, True), (2, False)])
def test_replacement_waits_only_for_stripes_with_enough_fragments(
    fragments_left: int, *, is_done: bool
) -> None:
    draft = Draft(Settings(10, 7, 3), (POLICY,), rings.devices(1, 4, 1))
    epoch = build(draft.without_device(3), build(draft, None).epoch).epoch
    tables = {device: DeviceSummary({}, {}) for device in range(3)}
    for partition in epoch.sources[3].partitions:
        replaced = epoch.source(partition, 3).replica
        for piece, device in enumerate(epoch.primaries(partition, 3)):
            count = 22 if 1 <= (piece - replaced) % 3 <= fragments_left else 20
            row = PiecesRow(0, partition, piece, count, count * 1000, bytes(16))
            tables[device.id].pieces[0, partition, piece] = row
    assert movement(epoch, tables).done == is_done
