"""Queue mutants: rules disabled to prove that the checker detects the resulting bug."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ringstack.services.queues.engine import messages
from ringstack.services.queues.engine.message_index import MessageIndex
from ringstack.services.queues.engine.records import Entry, Message
from ringstack.services.queues.engine.state import ProjectState
from ringstack.services.queues.engine.transaction import Transaction
from sim.injection import Patch, Patches, returning, skip
from store.shared_log import AppendResult, SharedLog


class Mutant(NamedTuple):
    """The guarantee that a mutant violates, and its replacement of a product function."""

    guarantee: str
    patch: Patch


async def _ignore_checkpoint(
    original: Callable[..., Awaitable[AppendResult]], *arguments: object
) -> AppendResult:
    result = await original(*arguments)
    return AppendResult.WRITTEN if result is AppendResult.COVERED else result


def _omit_removals(original: Callable[..., Entry], transaction: Transaction) -> Entry:
    entry = original(transaction)
    entry.removed = []
    return entry


def _omit_receives(original: Callable[..., Entry], transaction: Transaction) -> Entry:
    def is_receive(message: Message) -> bool:
        return bool(message.hold) and message.entry != transaction.number

    entry = original(transaction)
    entry.messages = [message for message in entry.messages if not is_receive(message)]
    return entry


def _any_visible(_original: object, index: MessageIndex, group: str) -> int | None:
    now_ms = index._now_ms
    members = (message for message in index.in_order() if message.group == group)
    return next((message.sequence for message in members if message.visible_ms <= now_ms), None)


MUTANTS = {
    "append-below-checkpoint": Mutant("durable", Patch(SharedLog, "append", _ignore_checkpoint)),
    "ignore-lost-append": Mutant("durable", Patch(SharedLog, "_is_another_entry", skip)),
    "delete-live-entries": Mutant(
        "durable", Patch(ProjectState, "live_bytes_by_entry", returning(Counter()))
    ),
    "unlogged-delete": Mutant("deleted", Patch(Transaction, "entry", _omit_removals)),
    "unlogged-receive": Mutant("exclusive", Patch(Transaction, "entry", _omit_receives)),
    "unblocked-group": Mutant("ordered", Patch(MessageIndex, "_next_of_group", _any_visible)),
    "newest-first": Mutant(
        "ordered",
        Patch(MessageIndex, "receivable", lambda original, index: reversed([*original(index)])),
    ),
    "no-deduplication": Mutant(
        "once", Patch(messages, "deduplicate", lambda _original, _t, _key, new, _since: new)
    ),
}
PATCHES: Patches = {name: [mutant.patch] for name, mutant in MUTANTS.items()}
