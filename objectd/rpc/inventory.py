"""Paged listings of a device's partitions, ranges, blobs and damage.

Background jobs (repair, rebalance, sweep, fsck) walk and compare these listings.
"""

from __future__ import annotations

import itertools

from core.rpc.frame import Frame
from core.rpc.link import ServerConnection
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index import rows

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
            blob = key[rows.PARTITIONED_BYTES : -1]
            blob_rows.append(
                maintenance_wire.BlobRow(
                    blob, key[-1], row.policy, row.total, row.body_bytes, row.stamp
                )
            )
    connection.reply(call, wire.OK, b"", wire.encode(blob_rows))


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
    wire.RANGES: handle_ranges,
    wire.BLOBS: handle_blobs,
    wire.HAVE: handle_have,
    wire.DAMAGES: handle_damages,
    wire.SCRUB: handle_scrub,
}
