"""Wire format for requests between daemons, carried in `core.rpc.link` frames. Pure.

Requests need no token, because the link authenticates the caller with the installation key or,
between machines, the node certificate. CALL is routed to the API process and HOST to a host agent.
Both carry an HTTP request with a msgpack head.

A request body is limited to `limits.FRAME_BYTES_MAX` bytes. A response body has no limit: the
client fetches each further chunk using the `rest` number in the previous reply.
"""

from __future__ import annotations

import msgspec

# Operations.
CALL = 96
HOST = 97
OPERATIONS = frozenset({CALL, HOST})  # No other daemon uses these operation codes.

# Reply statuses.
OK = 0  # The reply carries an HTTP response of any status.
FAILED = 6  # No handler could serve the call.
BAD = 7  # The call is malformed.


class CallHead(msgspec.Struct, array_like=True, frozen=True):
    """Header of a request.

    Attributes:
        target: The path and query, as in a URL.
        host: For HOST calls, the host of the target agent.
        node: The remote calling node. The node daemon that verified its certificate overwrites this
            field.
        rest: If nonzero, the call fetches the next chunk of an earlier response.
    """

    method: str
    target: str
    headers: tuple[tuple[str, str], ...] = ()
    host: str = ""
    node: str = ""
    rest: int = 0


class ReplyHead(msgspec.Struct, array_like=True, frozen=True):
    """HTTP status and headers of a response.

    A nonzero `rest` identifies the next chunk of the body.
    """

    status: int
    headers: tuple[tuple[str, str], ...] = ()
    rest: int = 0


def encode(head: msgspec.Struct) -> bytes:
    """Encode a call or reply head as msgpack."""
    return msgspec.msgpack.encode(head)


def call_of(raw: bytes) -> CallHead:
    """Decode a call head, or raise msgspec.MsgspecError."""
    return msgspec.msgpack.decode(raw, type=CallHead)
