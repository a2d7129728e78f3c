"""Relay of SQS, SNS and Zaqar requests from a public port to the queue daemon.

The relay makes no authorization decisions. It reports its own errors in the client's protocol.
"""

from __future__ import annotations

from html import escape

import msgspec

from core.errors import Refused, Unavailable
from core.http.listener import cancel_on_hang_up
from core.http.message import BodyTruncated, Request, Response, with_retry_after
from core.rpc import queue_wire as wire
from core.rpc.queue_client import QueueClient


async def relay(client: QueueClient, api: str, prefix: str, request: Request) -> Response:
    """Return the response of the API `api`, which `prefix` selects in the request's path."""
    try:
        body = await request.body.read_all(wire.BODY_BYTES_MAX)
    except BodyTruncated:
        raise
    except Refused:
        message = f"The request must be shorter than {wire.BODY_BYTES_MAX} bytes."
        code = "InvalidParameter" if api == wire.SNS else "InvalidParameterValue"
        return error_response(api, request, 400, code, message)
    cancel_on_hang_up(request)  # Otherwise a long poll would receive messages for a lost client.
    try:
        return await client.relay(api, request, body, prefix)
    except Unavailable as error:
        return error_response(api, request, 503, "ServiceUnavailable", error.message)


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
