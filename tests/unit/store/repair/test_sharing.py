"""Tests for the selection of the devices and partitions that one node compares."""

from __future__ import annotations

import dataclasses

import pytest

from objectd.maintenance_wire import INDEX
from ring.build import build
from store.repair import sharing
from store.repair.sharing import SharedPartitions, sharers
from tests.model import rings

DRAFT = rings.draft(rings.devices(1, 12, 2), part_power=6)
FIRST = build(DRAFT, None).epoch
CHANGE = build(dataclasses.replace(DRAFT, devices=rings.devices(1, 16, 2)), FIRST)
LOCAL = {0, 1}


@pytest.mark.parametrize("listed_max", [0, 1000])
def test_peers_are_the_other_sharers_of_local_partitions(
    monkeypatch: pytest.MonkeyPatch, listed_max: int
) -> None:
    """Sources of moved replicas count, both as local devices and as peers."""
    monkeypatch.setattr(sharing, "LISTED_MAX", listed_max)
    for epoch in (FIRST, CHANGE.joint, CHANGE.epoch):
        assert epoch is not None
        expected: dict[int, set[int]] = {}
        for partition in range(epoch.part_count):
            devices = sharers(epoch, partition, 3)
            for device in devices if LOCAL.intersection(devices) else ():
                expected.setdefault(device, set()).add(partition)
        shared = SharedPartitions(epoch, LOCAL)
        assert shared.peers.keys() == expected.keys() - LOCAL
        for device, listed in shared.peers.items():
            assert set(listed[INDEX]) == expected[device] if listed_max else listed is None
        everything = {INDEX: range(epoch.part_count)}
        requests = shared.rows_to_fetch([(min(shared.peers), everything)])
        assert {device: request[INDEX] for device, request in requests.items()} == expected
