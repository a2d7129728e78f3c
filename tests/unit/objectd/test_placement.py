"""The ring of an object daemon that has lost its newest epoch."""

from __future__ import annotations

from objectd import wire
from objectd.placement import Placement
from tests.unit.objectd.node import RANGE, epoch_since_zero


def test_calls_are_rejected_while_the_ring_is_older_than_the_devices_have_seen() -> None:
    epoch, stored = epoch_since_zero(), []
    placement = Placement(epoch, stored.append, min_epoch=epoch.number + 1)
    assert Placement(epoch, stored.append).rejection_status(RANGE, 0) is None
    assert placement.rejection_status(RANGE, 0) == wire.NEW_RING
    assert not placement.install(epoch)
    assert stored == []
