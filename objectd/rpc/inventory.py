"""Paged listings of a device's partitions, ranges, blobs and damage.

Background jobs (repair, rebalance, sweep, fsck) walk and compare these listings.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable

from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index import rows
from objectd.index.partition_digest import scan_partitions, tallied_partitions, tally_prefix

_BEYOND_IDS = b"\xff" * (wire.BLOB_ID_BYTES + 2)


def handle_partitions(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle PARTITIONS: list a tally per stored (policy, partition, fragment)."""
    message = maintenance_wire.decode_partitions_call(call.head)
    start = rows.PIECE_TALLY_TABLE + message.after + (b"\0" if message.after else b"")
    index_rows = device.index.scan(start, rows.after_table(rows.PIECE_TALLY_TABLE))
    tallies = []
    for key, value in itertools.islice(index_rows, message.limit):
        policy, partition = int.from_bytes(key[1:3], "big"), int.from_bytes(key[3:7], "big")
        tallies.append(
            maintenance_wire.PiecesRow(policy, partition, key[7], *rows.unpack_tally(value))
        )
    connection.reply(call, wire.OK, b"", wire.encode(tallies))


def handle_range_partitions(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle RANGE_PARTITIONS: list a tally per partition that has an index range."""
    message = maintenance_wire.decode_partitions_call(call.head)
    device.flush_stats()
    start = rows.RANGE_TALLY_TABLE + message.after + (b"\0" if message.after else b"")
    index_rows = device.index.scan(start, rows.after_table(rows.RANGE_TALLY_TABLE))
    tallies = [
        maintenance_wire.RangeTallyRow(int.from_bytes(key[1:], "big"), *rows.unpack_tally(value))
        for key, value in itertools.islice(index_rows, message.limit)
    ]
    connection.reply(call, wire.OK, b"", wire.encode(tallies))


def handle_changed_tallies(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle CHANGED_TALLIES: list the partitions whose tallies changed after a cursor."""
    message = maintenance_wire.decode_changed_tallies_call(call.head)
    device.flush_stats()
    changed, among = device.tally_changes.since(message.cursor), message.among
    pairs: Iterable[tuple[int, int]]
    if among is None:
        pairs = dict.fromkeys(tallied_partitions(device.index)) if changed is None else changed
    elif changed is None:
        pairs = {
            (policy, partition)
            for policy, partitions in among.items()
            for partition, _, _ in scan_partitions(device.index, tally_prefix(policy), partitions)
        }
    else:
        pairs = {(policy, partition) for policy in among for partition in among[policy]}
        pairs = pairs.intersection(changed)
    by_policy: dict[int, list[int]] = defaultdict(list)
    for policy, partition in pairs:
        by_policy[policy].append(partition)
    reply = maintenance_wire.ChangedTallies(device.tally_changes.cursor, changed is None, by_policy)
    connection.reply(call, wire.OK, b"", wire.encode(reply))


def handle_tallies(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle TALLIES: list the tallies of the given partitions."""
    device.flush_stats()
    reply = maintenance_wire.Tallies([], [])
    for policy, partitions in maintenance_wire.decode_partition_lists(call.head).items():
        for partition, key, value in scan_partitions(
            device.index, tally_prefix(policy), partitions
        ):
            tally = rows.unpack_tally(value)
            if policy == maintenance_wire.INDEX:
                reply.ranges.append(maintenance_wire.RangeTallyRow(partition, *tally))
            else:
                reply.pieces.append(maintenance_wire.PiecesRow(policy, partition, key[-1], *tally))
    connection.reply(call, wire.OK, b"", wire.encode(reply))


def handle_ranges(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle RANGES: list the IDs, digests and stages of index ranges."""
    message = maintenance_wire.decode_ranges_call(call.head)
    device.flush_stats()
    start, end = _bounds(device, rows.STATS_TABLE, message.after, message.partition)
    range_rows = []
    for key, value in itertools.islice(device.index.scan(start, end), message.limit):
        row = rows.unpack_stats(value)
        range_rows.append(
            maintenance_wire.RangeRow(
                key[rows.PARTITIONED_BYTES :], row.digest, row.stage, row.floor
            )
        )
    connection.reply(call, wire.OK, b"", wire.encode(range_rows))


def handle_blobs(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle BLOBS: list the stored fragments."""
    message = maintenance_wire.decode_blobs_call(call.head)
    start, end = _bounds(device, rows.BLOB_TABLE, message.after, message.partition)
    blob_rows: list[maintenance_wire.BlobRow] = []
    for key, value in device.index.scan(start, end):
        if len(blob_rows) >= message.limit:
            break
        row = rows.unpack_blob(value)
        if message.policy in {None, row.policy} and (message.bad or not row.bad):
            blob_rows.append(_blob_row(key, row))
    connection.reply(call, wire.OK, b"", wire.encode(blob_rows))


def handle_partition_blobs(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle PARTITION_BLOBS: list the stored fragments of several small partitions."""
    message = maintenance_wire.decode_partition_blobs_call(call.head)
    listed: dict[int, list[maintenance_wire.BlobRow]] = {
        number: [] for number in message.partitions
    }
    index_rows = scan_partitions(device.index, rows.BLOB_TABLE, message.partitions)
    for count, (partition, key, value) in enumerate(index_rows):
        if count >= message.limit:
            listed = {number: entries for number, entries in listed.items() if number < partition}
            break
        row = rows.unpack_blob(value)
        if row.policy == message.policy and not row.bad:
            listed[partition].append(_blob_row(key, row))
    connection.reply(call, wire.OK, b"", wire.encode(listed))


def _blob_row(key: bytes, row: rows.BlobRow) -> maintenance_wire.BlobRow:
    blob = key[rows.PARTITIONED_BYTES : -1]
    return maintenance_wire.BlobRow(blob, key[-1], row.policy, row.total, row.body_bytes, row.stamp)


def handle_have(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle HAVE: report whether each listed fragment is stored and undamaged."""
    message = maintenance_wire.decode_have_call(call.head)
    present = [device.has_intact_piece(blob, fragment) for blob, fragment in message.pieces]
    connection.reply(call, wire.OK, b"", wire.encode(present))


def handle_damages(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle DAMAGES: list damaged items that have not been replaced."""
    message = maintenance_wire.decode_damages_call(call.head)
    connection.reply(call, wire.OK, b"", wire.encode(device.damage.unrepaired(message.limit)))


def handle_scrub(device: Device, connection: ServerConnection, call: Frame) -> None:
    """Handle SCRUB: start a scrub round now."""
    message = maintenance_wire.decode_scrub_call(call.head)
    if device.damage.begin_scrub is None:
        connection.reply(call, wire.FAILED)
        return
    device.damage.begin_scrub(message.rate_bytes_s or None)
    connection.reply(call, wire.OK)


def _bounds(
    device: Device, table: bytes, after: bytes, partition: int | None
) -> tuple[bytes, bytes]:
    """Return the start and end index keys of a page.

    The page starts after `after` (an ID, possibly with a suffix) and covers one partition or all.
    """
    prefix = table if partition is None else table + partition.to_bytes(4, "big")
    start = prefix
    if after:
        after_partition = device.partition_of(after[: wire.RANGE_BYTES])
        start = max(start, table + after_partition.to_bytes(4, "big") + after + b"\0")
    end = rows.after_table(table) if partition is None else prefix + _BEYOND_IDS
    return start, end


OPERATIONS = {
    wire.PARTITIONS: handle_partitions,
    wire.RANGE_PARTITIONS: handle_range_partitions,
    wire.CHANGED_TALLIES: handle_changed_tallies,
    wire.TALLIES: handle_tallies,
    wire.RANGES: handle_ranges,
    wire.BLOBS: handle_blobs,
    wire.PARTITION_BLOBS: handle_partition_blobs,
    wire.HAVE: handle_have,
    wire.DAMAGES: handle_damages,
    wire.SCRUB: handle_scrub,
}
