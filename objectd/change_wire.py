"""The query for registers with pending changes (docs/internals/change-record.md). Pure."""

from __future__ import annotations

import msgspec

from objectd.maintenance_wire import IdOrEmpty
from objectd.split_wire import Stage
from objectd.wire import Limit, Word


class PendingCall(msgspec.Struct, array_like=True, frozen=True):
    """Request for the registers with the flag `PENDING`, from the cursor `after` on.

    With `range_id`, the call covers only that range, and first fences it at `stage`. The reply's
    body is a list of `wire.ExpiredRow`. Its head is the next cursor, or empty after the last page.
    """

    limit: Limit
    after: bytes = b""
    range_id: IdOrEmpty = b""
    stage: Stage = 0
    config: Word = 0


decode_pending_call = msgspec.msgpack.Decoder(PendingCall).decode
