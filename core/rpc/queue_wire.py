"""Wire format for requests to the queue daemon, carried in `core.rpc.link` frames.

The link authenticates the sending daemon. The facts that a client must not choose, such as its
address and the API, are fields of the head and never HTTP headers.
"""

from __future__ import annotations

import msgspec

from core.observability.request_scope import Actor

ACCOUNT = ".queues"  # The reserved account. It has one container per project, named by its ID.

# Operations.
CALL = 144
CANCEL = 145  # The head is the number of a call on the same connection. There is no reply.
REST = 146  # The head is the number of a call. The reply is the next chunk of its response.
OPERATIONS = frozenset({CALL, CANCEL, REST})  # No other daemon uses these operation codes.

# Reply statuses.
OK = 0  # The reply carries an HTTP response of any status.
FAILED = 6  # The call failed, and may have taken effect.
NOT_SERVED = 7  # The call had no effect.

SQS, SNS, ZAQAR = "sqs", "sns", "zaqar"
INTERNAL = "internal"  # Only for the daemons of this cloud. No relay selects it.
PING = "ping"

# A batch of 1 MiB, Base64-encoded and then percent-encoded, with the names of its fields.
BODY_BYTES_MAX = 4 * 2**20 + 256 * 2**10


class CallHead(msgspec.Struct, array_like=True, frozen=True):
    """An HTTP request without its body, as the client sent it.

    Attributes:
        prefix: The part of the path that selects the API.
        is_forwarded: True if another node's queue daemon sent the call to the project's owner.
        parent_id: The ID of the console request or stack operation that made the call.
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
    parent_id: str = ""


class ReplyHead(msgspec.Struct, array_like=True, frozen=True):
    """A response without its body, and the facts that the relay needs for its access log.

    Attributes:
        size: The size of the whole body in bytes.
        actor: The authenticated client, if any.
    """

    status: int
    headers: list[tuple[str, str]]
    size: int
    actor: Actor | None = None
    is_long_poll: bool = False


encode = msgspec.msgpack.Encoder().encode
decode_call = msgspec.msgpack.Decoder(CallHead).decode
decode_reply = msgspec.msgpack.Decoder(ReplyHead).decode
decode_number = msgspec.msgpack.Decoder(int).decode
