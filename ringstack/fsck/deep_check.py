"""The online deep check, which reads every piece and register and verifies its checksums."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice

from core import checksum
from core.decoding import DECODE_ERRORS
from core.rpc.frame import Frame
from objectd import wire
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.survey import READ_CONCURRENCY, Survey, row_pages
from store.cluster import Target
from store.concurrent import map_concurrently

PIECE_CONCURRENCY = 8  # Each read holds up to one stripe in memory.


async def read_everything(survey: Survey, ledger: Ledger) -> None:
    """Read the pieces in `ledger` and all registers, and report those that fail verification."""
    pieces, done = ledger.pieces(), 0
    while batch := list(islice(pieces, PIECE_CONCURRENCY)):
        await asyncio.gather(*(_read_piece(survey, *piece) for piece in batch))
        done += len(batch)
        survey.progress("reading pieces", done, survey.report.checked["pieces"])
    await survey.on_each_device(partial(_read_registers, survey))


async def _read_piece(survey: Survey, device: int, blob: bytes, number: int) -> None:
    head = wire.encode(wire.GetBlob(blob, number, 0, 1 << 40))
    frame = await survey.targets[device].bulk.request(wire.GET_BLOB, device, head)
    survey.report.checked["bytes"] += len(frame.body)
    if frame.status == wire.ABSENT:
        return  # The blob was dropped meanwhile.
    if frame.status != wire.OK or not _checksums_match(frame):
        name = survey.device_names[device]
        survey.report.add_finding("bad", f"{name}: piece {number} of blob {blob.hex()}")


def _checksums_match(frame: Frame) -> bool:
    try:
        header = wire.decode_blob_bytes(frame.head)
    except DECODE_ERRORS:
        return False
    return checksum.sums_match(frame.body, header.sums) and header.size == len(frame.body)


async def _read_registers(survey: Survey, target: Target) -> None:
    range_ids = survey.ranges_of(target)
    phase = f"reading registers of {survey.device_names[target.device]}"
    for number, range_id in enumerate(range_ids):
        survey.progress(phase, number, len(range_ids))
        async for page in row_pages(target, range_id):
            await map_concurrently(
                [row.name for row in page],
                partial(_read_register, survey, target, range_id),
                concurrency=READ_CONCURRENCY,
            )


async def _read_register(survey: Survey, target: Target, range_id: bytes, name: str) -> None:
    call = wire.Read(range_id, name.encode(), wire.ANY_STAGE, wire.WANT_ALL, wire.ANY_CONFIG)
    frame = await target.link.request(wire.READ, target.device, wire.encode(call))
    survey.report.checked["bytes"] += len(frame.body)
    good = frame.status == wire.OK
    if good:
        register = wire.decode_replica_state(frame.head)
        good = not register.meta_bytes or wire.digest_of(frame.body) == register.digest
    if not good:
        device = survey.device_names[target.device]
        survey.report.add_finding("bad", f"{device}: register {name!r} of range {range_id.hex()}")
