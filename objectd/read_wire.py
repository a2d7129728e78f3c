"""Messages of READ_BATCH, which carries the concurrent register reads of one client. Pure.

The call's head is a list of `wire.Read`. The reply's body has one `Vote` for each of them.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from core.limits import KIB
from objectd import wire
from objectd.split_wire import Record

READS_MAX = 64  # Per call.
RECORD_BYTES_MAX = 16 * KIB  # A larger record needs a READ call, which bounds a reply to 1 MiB.

# The stored ballot for WANT_BALLOT, and otherwise the whole record. None means that the device
# cannot supply the record or would reject the read. The client then sends a READ call.
Vote = bytes | Record | None

decode_reads = msgspec.msgpack.Decoder(
    Annotated[list[wire.Read], msgspec.Meta(max_length=READS_MAX)]
).decode
decode_votes = msgspec.msgpack.Decoder(list[Vote]).decode
