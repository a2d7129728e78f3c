from __future__ import annotations

import dataclasses
import subprocess
import sys
from array import array

import pytest
import xxhash

from core.errors import NotFound, Refused
from ring.build import build
from ring.epoch import Epoch, account_range_id, locate_key
from ring.policy import Policy
from ring.settings import Settings
from tests.model import rings

EPOCH = build(rings.draft(rings.devices(3, 2, 2), widths=(3, 5)), None).epoch


def test_partition_is_top_bits_of_seeded_hash() -> None:
    """The hash is xxh3-64, so a different seed gives a different placement."""
    key = bytes(range(16))
    assert EPOCH.partition(key) == xxhash.xxh3_64_intdigest(key, 7) >> (64 - 6)
    assert all(0 <= EPOCH.partition(bytes([n])) < 64 for n in range(256))


def test_part_power_zero_has_one_partition() -> None:
    epoch = build(rings.draft(rings.devices(1, 3, 1), part_power=0), None).epoch
    assert (epoch.part_count, epoch.partition(b"anything")) == (1, 0)


def test_primaries_are_read_from_the_table_in_replica_order() -> None:
    """Repeated lookups return the same cached tuple."""
    for width in (3, 5):
        for partition, row in enumerate(rings.rows(EPOCH, width)):
            first = EPOCH.primaries(partition, width)
            assert tuple(device.id for device in first) == row
            assert EPOCH.primaries(partition, width) is first


def test_lookups_outside_the_ring_are_rejected() -> None:
    """The cases cover partitions, widths, devices and policies."""
    for partition in (-1, 64):
        with pytest.raises(Refused, match="partition"):
            EPOCH.primaries(partition, 3)
    with pytest.raises(NotFound, match="width 7"):
        EPOCH.primaries(0, 7)
    with pytest.raises(NotFound):
        EPOCH.device(99)
    with pytest.raises(NotFound):
        EPOCH.policy("absent")


def test_policies_are_found_by_name_and_alias_in_any_case() -> None:
    """Clients send policy names in headers."""
    gold = Policy(0, "gold", "replicated", replicas=3, is_default=True, aliases=("best",))
    epoch = Epoch(
        1,
        Settings(0, 0),
        devices=rings.devices(1, 3, 1),
        policies=(gold,),
        tables={3: memoryview(array("H", [0, 1, 2]))},
    )
    assert epoch.policy("GOLD") is epoch.policy("Best") is epoch.default_policy is gold
    assert (epoch.index_replicas, epoch.device(2).name) == (3, "d2")


@pytest.mark.parametrize(
    ("number", "widths", "entries", "message"),
    [
        (0, (3,), 3, "number 0"),
        (1, (2,), 2, "tables"),
        (1, (3,), 6, "width 3"),
    ],
)
def test_inconsistent_epoch_parts_are_rejected(
    number: int, widths: tuple[int, ...], entries: int, message: str
) -> None:
    """An epoch needs a number from 1 and a correctly sized table for each width."""
    tables = {width: memoryview(array("H", [0] * entries)) for width in widths}
    with pytest.raises(Refused, match=message):
        Epoch(
            number,
            Settings(0, 0),
            devices=rings.devices(1, 3, 1),
            policies=rings.policies(3),
            tables=tables,
        )


def test_handoffs_prefer_unused_failure_domains() -> None:
    """The primaries use all three zones, so unused nodes come first, then the rest."""
    primaries = EPOCH.primaries(5, 3)
    order = list(EPOCH.handoffs(5, 3))
    nodes = [device.node for device in (*primaries, *order[:3])]
    assert len(set(nodes)) == 6
    assert len(order) == 9


def test_handoffs_skip_devices_of_weight_zero() -> None:
    """A device that is being emptied must receive no new data."""
    devices = (*rings.devices(1, 4, 1), rings.device(9, zone=7, weight=0.0))
    epoch = build(rings.draft(devices), None).epoch
    assert all(9 not in {device.id for device in epoch.handoffs(n, 3)} for n in range(64))


def test_handoffs_spread_over_the_other_devices() -> None:
    """The load of a lost device must go to many devices, not to one neighbour."""
    epoch = build(rings.draft(rings.devices(1, 20, 1), part_power=8), None).epoch
    first = [next(epoch.handoffs(n, 3)).id for n in range(256)]
    assert max(first.count(device_id) for device_id in range(20)) < 40


def test_location_has_partition_primaries_and_handoffs() -> None:
    """`ringstack ring locate` prints this result."""
    location = locate_key(EPOCH, b"key", 3)
    assert location.partition == EPOCH.partition(b"key")
    assert location.primaries == EPOCH.primaries(location.partition, 3)
    assert len(location.handoffs) == 3


def test_account_range_id_is_hash_of_its_name() -> None:
    """The ID is the xxh3-128 of "account", a zero byte and the name in UTF-8."""
    assert account_range_id("AUTH_é") == xxhash.xxh3_128_digest(b"account\x00AUTH_\xc3\xa9")


def test_the_data_path_does_not_import_numpy() -> None:
    """Reading, locating, planning and reporting must not pay for the builder's memory."""
    modules = "ring.epoch, ring.file, ring.store, ring.plan, ring.report, ring.moves, ring.draft"
    code = f"import sys, {modules}; sys.exit('numpy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_lookup_with_old_width_finds_original_replicas() -> None:
    """The old width's table is gone.

    Its replicas are the first of the current ones, and the other devices are handoffs.
    """
    initial_draft = rings.draft(rings.devices(1, 4, 1), widths=(2,))
    first = build(initial_draft, None).epoch
    settings = dataclasses.replace(initial_draft.settings, index_replicas=3)
    target_draft = dataclasses.replace(initial_draft, settings=settings, policies=rings.policies(3))
    grown = build(target_draft, first).epoch
    for partition in range(first.part_count):
        before = first.primaries(partition, 2)
        assert grown.primaries(partition, 2) == before
        assert {device.id for device in grown.handoffs(partition, 2)} == {0, 1, 2, 3} - {
            device.id for device in before
        }
