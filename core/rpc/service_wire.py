"""Requests between daemons of one cloud, over the frames of `core.rpc.link`. Pure.

Who asks is known from the link (the installation's key, between machines the node's certificate), so no request needs a token.
CALL goes to the API process, wherever it is; HOST goes to the agent of a host. Both carry an HTTP request, heads are msgpack.
The body of a request has at most `limits.FRAME_BYTES_MAX` bytes. That of an answer is as long as it is: what does not fit into
a frame is asked for, piece by piece, by the number that the answer gives it (`rest`).
"""

from __future__ import annotations

import msgspec

# operations
CALL = 96
HOST = 97
OPERATIONS = frozenset({CALL, HOST})  # no other daemon has these numbers

# statuses of replies
OK = 0  # there is an answer, of whatever HTTP status
FAILED = 6  # nobody there could be asked
BAD = 7  # the call is malformed


class CallHead(msgspec.Struct, array_like=True, frozen=True):
    """A request. `target` is its path and query as they stand in a URL.

    `host`: whose agent is meant, with HOST. `node`: the other machine that asks; the node daemon that has seen its
    certificate writes it, whatever stood there before. `rest`: no request, but the next piece of an answer.
    """

    method: str
    target: str
    headers: tuple[tuple[str, str], ...] = ()
    host: str = ""
    node: str = ""
    rest: int = 0


class ReplyHead(msgspec.Struct, array_like=True, frozen=True):
    """An answer: its HTTP status and headers; with `rest`, there is more of it."""

    status: int
    headers: tuple[tuple[str, str], ...] = ()
    rest: int = 0


def encode(head: msgspec.Struct) -> bytes:
    """A head as it travels."""
    return msgspec.msgpack.encode(head)


def call_of(raw: bytes) -> CallHead:
    """The head of a call. Raises msgspec.MsgspecError."""
    return msgspec.msgpack.decode(raw, type=CallHead)
