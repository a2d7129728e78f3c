"""Relay of SQS, SNS and Zaqar requests from a public port to the queue daemon.

The relay makes no authorization decisions. It reports its own errors in the client's protocol.
"""

from __future__ import annotations

from collections import Counter
from html import escape

import msgspec

from core.errors import Refused, Unavailable
from core.http.listener import cancel_on_hang_up
from core.http.message import BodyTruncated, Request, Response, with_retry_after
from core.rpc import queue_wire as wire
from core.rpc.queue_client import QueueClient

SMALL_BODY_BYTES = 64 * 1024  # Such a body takes no more memory than a request's head may.
BUFFERED_BYTES_MAX = 192 * 2**20  # For all larger bodies, which are read before authentication.


class _Reservation:
    """The memory of one large body. An address can hold only as much as remains free."""

    def __init__(self, bytes_by_peer: Counter[str], peer: str) -> None:
        self._bytes_by_peer, self._peer, self._size = bytes_by_peer, peer, 0

    def grow_to(self, size: int) -> None:
        self._bytes_by_peer[self._peer] += size - self._size
        self._size = size
        if self._bytes_by_peer[self._peer] > BUFFERED_BYTES_MAX - self._bytes_by_peer.total():
            raise Unavailable("Busy", "Too many large requests are in progress. Retry the request.")

    def release(self) -> None:
        if self._size:
            self._bytes_by_peer[self._peer] -= self._size
            if not self._bytes_by_peer[self._peer]:
                del self._bytes_by_peer[self._peer]


async def relay(client: QueueClient, api: str, prefix: str, request: Request) -> Response:
    """Return the response of the API `api`, which `prefix` selects in the request's path."""
    reservation = _Reservation(client.buffered_bytes, request.peer)
    try:
        body = await _read_body(request, reservation)
        cancel_on_hang_up(request)  # Otherwise a long poll would take messages for a lost client.
        return await client.relay(api, request, body, prefix)
    except BodyTruncated:
        raise
    except Refused:
        message = f"The request must be shorter than {wire.BODY_BYTES_MAX} bytes."
        code = "InvalidParameter" if api == wire.SNS else "InvalidParameterValue"
        return error_response(api, request, 400, code, message)
    except Unavailable as error:
        return error_response(api, request, 503, "ServiceUnavailable", error.message)
    finally:
        reservation.release()


async def _read_body(request: Request, reservation: _Reservation) -> bytes:
    parts: list[bytes] = []
    size = 0
    while max(size, request.body.length or 0) <= wire.BODY_BYTES_MAX:
        if size > SMALL_BODY_BYTES:
            reservation.grow_to(size)
        if not (chunk := await request.body.read()):
            return b"".join(parts)
        parts.append(chunk)
        size += len(chunk)
    raise Refused("EntityTooLarge", "the body is too large")


def error_response(api: str, request: Request, status: int, code: str, message: str) -> Response:
    """Return an error in the format of Zaqar, or of the JSON or query protocol of AWS."""
    fault, request_id = "Sender" if status < 500 else "Receiver", request.context.get("id", "")
    if api == wire.ZAQAR:
        title = "Invalid API request" if status < 500 else "Service temporarily unavailable"
        headers = [("Content-Type", "application/json")]
        body = msgspec.json.encode({"title": title, "description": message})
    elif b"x-amz-target" in request.headers:
        headers = [
            ("Content-Type", "application/x-amz-json-1.0"),
            ("x-amzn-query-error", f"{code};{fault}"),
            ("x-amzn-RequestId", request_id),
        ]
        body = msgspec.json.encode({"__type": f"com.amazonaws.{api}#{code}", "message": message})
    else:
        headers = [("Content-Type", "text/xml"), ("x-amzn-RequestId", request_id)]
        body = (
            f"<ErrorResponse><Error><Type>{fault}</Type><Code>{code}</Code>"
            f"<Message>{escape(message)}</Message></Error>"
            f"<RequestId>{request_id}</RequestId></ErrorResponse>"
        ).encode()
    return with_retry_after(Response(status, headers, body))
