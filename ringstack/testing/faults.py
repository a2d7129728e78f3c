"""Fault rules for the S3 API of a test cloud, and the history of its writes.

Rules apply after authorization, except for DeleteObjects, whose handler authorizes each key.
The proxy holds the rules and the history in memory, and the control API relays requests to it.
"""

from __future__ import annotations

import asyncio
import hmac
import re
from collections import deque
from pathlib import Path
from typing import Annotated, Literal
from urllib.parse import parse_qsl

import msgspec

from core.api.fault import JSON
from core.aws.principal import project_of
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Refused, RingstackError
from core.http.listener import SAFE_METHODS, close_body
from core.http.server import Handler, Request, Response
from core.limits import MIB
from proxy.s3.app import HANDLERS
from proxy.s3.call import Call
from proxy.s3.protocol.errors import MESSAGES, S3Error, to_s3_error
from proxy.s3.protocol.route import OBJECT, OPERATIONS
from ringstack.testing.bucket_names import IsolatingDirectory
from store.contract import Store

PREFIX = "/_test"  # No bucket name starts with an underscore.
RULES_MAX, RULE_BYTES_MAX, HISTORY_MAX = 1000, 8192, 100_000
TRUNCATED_BYTES_MAX = 64 * MIB
# Amazon S3 returns these further errors, which occur in Ringstack only through a rule.
ERRORS = {
    "ConditionalRequestConflict": (409, "A conflicting operation occurred. Retry the request."),
    "InvalidObjectState": (403, "The operation is not valid for the object's storage class."),
    **{code: error for code, error in MESSAGES.items() if error[0] >= 400},
}
RULE_CONTEXT_KEY = "fault_rule"
ETAG_ELEMENT = re.compile(rb"<ETag>(?:&quot;|\")?([0-9a-f-]+)")


class Rule(msgspec.Struct, forbid_unknown_fields=True):
    """A fault, and the requests that get it. An empty filter matches every request.

    Attributes:
        project_id: The project that owns the bucket.
        skip: The number of matching requests that pass before the first fault.
        count: The number of faults that remain, or None for no limit.
        code: The S3 error code. With `lose_response`, the client gets this error instead of a
            closed connection.
        seconds: The length of a `delay`, which precedes the operation.
        keep_bytes: The length of a truncated body. The default is half of the body.
    """

    fault: Literal["error", "delay", "truncate", "lose_response"]
    operation: str = ""
    project_id: str = ""
    bucket: str = ""
    key: str = ""
    prefix: str = ""
    skip: Annotated[int, msgspec.Meta(ge=0)] = 0
    count: Annotated[int, msgspec.Meta(ge=1)] | None = 1
    code: str = ""
    seconds: Annotated[float, msgspec.Meta(ge=0, le=600)] = 0
    keep_bytes: Annotated[int, msgspec.Meta(ge=0, le=TRUNCATED_BYTES_MAX)] | None = None

    def __post_init__(self) -> None:
        if self.operation == "PostObject" or self.operation not in {"", *HANDLERS}:
            raise ValueError(f"rules do not support the operation {self.operation!r}")
        if (
            (self.key or self.prefix)
            and self.operation
            and OPERATIONS[self.operation].level != OBJECT
        ):
            raise ValueError(
                f"{self.operation} has no key, so `key` and `prefix` would never match"
            )
        if (self.code or self.fault == "error") and self.code not in ERRORS:
            raise ValueError(f"`code` must be one of {', '.join(sorted(ERRORS))}")
        if self.code and self.fault not in {"error", "lose_response"}:
            raise ValueError("`code` applies only to the faults `error` and `lose_response`")
        if bool(self.seconds) != (self.fault == "delay"):
            raise ValueError("the fault `delay` needs `seconds`, and no other fault accepts it")
        if self.fault == "truncate" and not self.operation.startswith(("Get", "List", "Co")):
            raise ValueError("`truncate` needs a Get, List, Copy or Complete operation")
        if self.keep_bytes is not None and self.fault != "truncate":
            raise ValueError("`keep_bytes` applies only to the fault `truncate`")

    def matches(self, attempt: Attempt) -> bool:
        """Return True if a request passes all filters."""
        return (
            self.operation in {"", attempt.operation}
            and self.project_id in {"", attempt.project_id}
            and self.bucket in {"", attempt.bucket}
            and self.key in {"", attempt.key}
            and attempt.key.startswith(self.prefix)
        )


class Attempt(msgspec.Struct):
    """A write, or any request that got a fault.

    Attributes:
        status: The HTTP status of the operation itself, or None if it has not run.
        committed: Whether the store has applied the write. None means that the write is still
            running, that a real failure left its outcome unknown, or that some keys failed.
    """

    operation: str
    project_id: str
    bucket: str
    key: str
    upload_id: str | None
    fault: str | None = None
    status: int | None = None
    committed: bool | None = False
    etag: str | None = None
    version_id: str | None = None


class FaultRules:
    """The `Interceptor` of a test cloud's proxy. `token` is that of the control API."""

    def __init__(self, data: Path, token: str) -> None:
        self._data = data
        self._authorization = f"Bearer {token}".encode()
        self._rules: list[Rule] = []
        self._history: deque[Attempt] = deque(maxlen=HISTORY_MAX)

    def directory(self, env: Env, store: Store) -> IsolatingDirectory:
        return IsolatingDirectory(env, store, self._data)

    async def serve(self, handler: Handler, request: Request) -> Response:
        authorization = request.headers.get(b"authorization", b"")
        if request.path.startswith(PREFIX) and hmac.compare_digest(
            authorization, self._authorization
        ):
            try:
                return Response(200, [JSON], msgspec.json.encode(await self._control(request)))
            except (Refused, *DECODE_ERRORS) as error:
                text = error.message if isinstance(error, Refused) else f"invalid rule: {error}"
                return Response(400, [JSON], msgspec.json.encode({"error": text}))
        response = await handler(request)
        match request.context.get(RULE_CONTEXT_KEY):
            case Rule(fault="lose_response", code=""):
                await close_body(response.body)
                raise ConnectionAbortedError
            case Rule(fault="truncate", keep_bytes=keep_bytes):
                request.keep_alive = False
                await _truncate(response, keep_bytes)
        return response

    async def _control(self, request: Request) -> object:
        query = dict(parse_qsl(request.query))
        project_id = query.pop("project_id", "")
        if query:
            raise Refused("BadQuery", "the only query parameter is project_id")
        if request.path == f"{PREFIX}/history":
            return [attempt for attempt in self._history if project_id in {"", attempt.project_id}]
        if request.method == "POST":
            rule = msgspec.json.decode(await request.body.read_all(RULE_BYTES_MAX), type=Rule)
            if len(self._rules) >= RULES_MAX:
                raise Refused("TooManyRules", f"the cloud has {RULES_MAX} rules: clear them first")
            rule.project_id = project_id or rule.project_id
            self._rules.append(rule)
        elif request.method == "DELETE":
            self._rules = [rule for rule in self._rules if project_id not in {"", rule.project_id}]
        return [rule for rule in self._rules if project_id in {"", rule.project_id}]

    def _take_rule(self, attempt: Attempt) -> Rule | None:
        """Return the oldest rule that is due. Every matching rule counts the request as skipped."""
        due = None
        for rule in filter(lambda rule: rule.matches(attempt), self._rules):
            if rule.skip:
                rule.skip -= 1
            elif due is None:
                due = rule
        if due is not None and due.count is not None:
            due.count -= 1
            self._rules = [rule for rule in self._rules if rule.count != 0]
        return due

    def _is_repeated(self, attempt: Attempt) -> bool:
        return any(
            other.committed and other.operation == attempt.operation and other is not attempt
            for other in self._history
            if other.upload_id == attempt.upload_id
        )

    async def run(self, request: Request, operation: str, call: Call) -> Response:
        attempt = Attempt(
            operation, project_of(call.account), call.bucket, call.key, call.query.get("uploadId")
        )
        rule = request.context[RULE_CONTEXT_KEY] = self._take_rule(attempt)
        is_write = request.method not in SAFE_METHODS
        if rule is None and not is_write:
            return await HANDLERS[operation](call)
        self._history.append(attempt)
        attempt.fault = rule.fault if rule else None
        if rule and rule.fault == "error":
            raise _error(rule.code)
        attempt.committed = None if is_write else False
        await asyncio.sleep(rule.seconds if rule else 0)
        try:
            response = await HANDLERS[operation](call)
        except RingstackError as error:
            attempt.status = to_s3_error(error).status
            if attempt.status < 500:
                attempt.committed = False
            if not (rule and rule.code):
                raise
        else:
            attempt.status = response.status
            if is_write:
                await _record_write(attempt, response)
            if operation == "CompleteMultipartUpload" and self._is_repeated(attempt):
                attempt.committed = False  # The store only returns its earlier result.
            if not (rule and rule.code):
                return response
            await close_body(response.body)
        raise _error(rule.code)


def _error(code: str) -> S3Error:
    status, message = ERRORS[code]
    error = S3Error("InternalError", message, status=status)
    error.code = code
    return error


async def _whole_body(response: Response) -> bytes:
    if not isinstance(response.body, bytes):
        response.body = b"".join([chunk async for chunk in response.body])
    return response.body


async def _record_write(attempt: Attempt, response: Response) -> None:
    body = await _whole_body(response)  # Producing the body may perform the write.
    # A slow copy or completion sends the status 200 first, and reports a failure in the body.
    # DeleteObjects reports the keys that it has not deleted in the same way.
    if b"<Error>" not in body:
        headers = {name.lower(): value for name, value in response.headers}
        in_body = ETAG_ELEMENT.search(body)
        attempt.etag = f'"{in_body[1].decode()}"' if in_body else headers.get("etag")
        attempt.version_id = headers.get("x-amz-version-id")
        attempt.committed = response.status < 300


async def _truncate(response: Response, keep_bytes: int | None) -> None:
    """Shorten the body by at least one byte, but keep its Content-Length."""
    length = response.length or len(await _whole_body(response)) or 1
    size = min(length // 2 if keep_bytes is None else keep_bytes, length - 1, TRUNCATED_BYTES_MAX)
    if not isinstance(response.body, bytes):
        start = bytearray()
        async for chunk in response.body:
            start += chunk
            if len(start) >= size:
                break
        await close_body(response.body)
        response.body = bytes(start)
    response.body, response.length = response.body[:size], length
