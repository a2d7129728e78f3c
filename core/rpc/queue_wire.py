"""Wire format for requests to the queue daemon, carried in `core.rpc.link` frames. Pure.

The link authenticates the sending daemon. The facts that a client must not choose, such as its
address and the API, are fields of the head and never HTTP headers.
"""

from __future__ import annotations

import msgspec

# Operations.
CALL = 112
CANCEL = 113  # The head is the number of a call on the same connection. There is no reply.
REST = 114  # The head is the number of a call. The reply is the next chunk of its response.
OPERATIONS = frozenset({CALL, CANCEL, REST})  # No other daemon uses these operation codes.

# Reply statuses.
OK = 0  # The reply carries an HTTP response of any status.
FAILED = 6  # The call failed, and may have taken effect.
NOT_SERVED = 7  # The call had no effect.

SQS, SNS, ZAQAR = "sqs", "sns", "zaqar"
ADMIN = "admin"  # Quotas and usage. Like the APIs above, it authenticates the client itself.
INTERNAL = "internal"  # Only for the daemons of this cloud. No relay selects it.

# A batch of 1 MiB, Base64-encoded and then percent-encoded, with the names of its fields.
BODY_BYTES_MAX = 4 * 2**20 + 256 * 2**10


class CallHead(msgspec.Struct, array_like=True, frozen=True):
    """An HTTP request without its body, as the client sent it.

    Attributes:
        prefix: The part of the path that selects the API.
        is_forwarded: True if another node's queue daemon sent the call to the project's owner.
    """

    api: str
    method: str
    path: str
    query: str = ""
    headers: dict[bytes, bytes] = {}
    scheme: str = "http"
    peer: str = ""
    tls_version: str = ""
    request_id: str = ""
    prefix: str = ""
    is_forwarded: bool = False


class ReplyHead(msgspec.Struct, array_like=True, frozen=True):
    """The status and headers of a response, and the size of its whole body in bytes."""

    status: int
    headers: list[tuple[str, str]]
    size: int


encode = msgspec.msgpack.Encoder().encode
decode_call = msgspec.msgpack.Decoder(CallHead).decode
decode_reply = msgspec.msgpack.Decoder(ReplyHead).decode
decode_number = msgspec.msgpack.Decoder(int).decode
