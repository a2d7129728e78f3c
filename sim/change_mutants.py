"""Mutants of the change record. `sim.mutants` describes them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from objectd import wire
from sim.injection import Patch, Patches, skip
from store import envelope, pending_changes
from store.changes import backlog
from store.changes.delivery import Delivery
from store.changes.recorder import ChangeRecorder
from store.register import register_types, registers

Original = Callable[..., Any]


async def _record_after_commit(
    original: Original, recorder: ChangeRecorder, *arguments: Any
) -> Any:
    recorder._cluster.is_format_active = lambda _: False
    return await original(recorder, *arguments)


def _tombstone_despite_changes(original: Original, new: register_types.NewRecord) -> Any:
    return original(new) | (wire.TOMBSTONE if new.record == envelope.NIL else 0)


async def _only_own_changes(original: Original, recorder: ChangeRecorder, *arguments: Any) -> Any:
    changes: Sequence[pending_changes.PendingChange] = await original(recorder, *arguments)
    return [change for change in changes if change.writer == recorder._process] or changes


def _clear_all(_original: Original, changes: pending_changes.ChangeList, _forwarded: object) -> Any:
    return pending_changes.ChangeList(changes.last_sequence)


async def _acknowledge_first(
    original: Original, delivery: Delivery, source: backlog.Backlog, limit: int
) -> Any:
    end = source.position + len(source.tail[:limit])
    await delivery._store.update(
        source.address, lambda current: backlog.acknowledged(current, source.id, end)
    )
    return await original(delivery, source, limit)


def _ignoring_id(original: Original, current: backlog.Backlog, backlog_id: int, end: int) -> Any:
    return replace(original(replace(current, id=backlog_id), backlog_id, end), id=current.id)


PATCHES: Patches = {
    "change-after-commit": [Patch(ChangeRecorder, "record", _record_after_commit)],
    "change-not-kept": [Patch(registers, "with_changes_of", lambda _, __, new: new)],
    "change-in-tombstone": [Patch(register_types, "_flags_of", _tombstone_despite_changes)],
    "change-skips-older": [Patch(ChangeRecorder, "_read_pending", _only_own_changes)],
    "change-clears-newer": [Patch(pending_changes, "without_changes", _clear_all)],
    "change-not-recovered": [Patch(ChangeRecorder, "_recover_device", skip)],
    "change-dies-with-bucket": [Patch(ChangeRecorder, "forward_all", skip)],
    "change-acknowledged-early": [Patch(Delivery, "_deliver_oldest", _acknowledge_first)],
    "change-acknowledges-successor": [Patch(backlog, "acknowledged", _ignoring_id)],
}
