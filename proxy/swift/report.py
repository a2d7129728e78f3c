"""Text, JSON and XML reports for bulk operations and manifests, with heartbeats.

A report is a mapping plus a list of (name, status) errors. A long operation responds early with
status 200 or 202 and sends whitespace every few seconds. The actual result is in the body.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Sequence
from typing import Any
from xml.sax.saxutils import escape

import msgspec

from core.errors import RingstackError
from core.http.server import Response
from core.observability.request_scope import RequestScope, current_context, current_source
from proxy.swift.protocol.accept import JSON, PLAIN, report_type
from proxy.swift.protocol.errors import SwiftError, explanation, status_line, status_of

HEARTBEAT_S = 10.0
XML_HEAD = b'<?xml version="1.0" encoding="UTF-8"?>\n'
Errors = Sequence[tuple[str, str]]
Report = tuple[dict[str, Any], Errors]


def render(content_type: str, root: str, fields: dict[str, Any], errors: Errors) -> bytes:
    """Render a report. `root` names the XML element: delete, extract or upload."""
    if content_type == JSON:
        return msgspec.json.encode({**fields, "Errors": [list(error) for error in errors]})
    if content_type == PLAIN:
        lines = [f"{key}: {fields[key]}\n" for key in sorted(fields)]
        lines.append("Errors:\n")
        lines += [f"{name}, {status}\n" for name, status in errors]
        return "".join(lines).encode()
    lines = [f"<{root}>\n"]
    for key in sorted(fields):
        tag = key.replace(" ", "_").lower()
        lines.append(f"<{tag}>{escape(str(fields[key]))}</{tag}>\n")
    lines.append("<errors>\n")
    lines += [
        f"<object><name>{escape(name)}</name><status>{escape(status)}</status></object>\n"
        for name, status in errors
    ]
    lines.append(f"</errors>\n</{root}>\n")
    return "".join(lines).encode()


async def run_to_report(operation: Coroutine[Any, Any, Report]) -> Report:
    """Return the report of `operation`, or a failure report if it raises a Swift or store error.

    The HTTP status may already have been sent, so errors must be reported in the body.
    """
    try:
        return await operation
    except SwiftError as error:
        text = error.text or explanation(error.status)
        return {"Response Status": status_line(error.status), "Response Body": text}, []
    except RingstackError as error:
        return {
            "Response Status": status_line(status_of(error)),
            "Response Body": error.message,
        }, []


async def report_response(
    accept: str | None,
    status: int,
    root: str,
    operation: Coroutine[Any, Any, Report],
    *,
    immediately: bool = False,
) -> Response:
    """Run `operation` and return a chunked response that contains its report.

    If the operation takes longer than `HEARTBEAT_S`, the response starts and sends whitespace until
    the report is ready. The initial wait lets a client that expects `100 Continue` send its body
    first. With `immediately`, the response starts without that wait.
    """
    content_type = report_type(accept)
    head = [("Content-Type", content_type)]
    scope = RequestScope(current_context(), current_source())

    async def run() -> Report:
        with scope:  # The request's own scope ends when the response starts.
            return await run_to_report(operation)

    task = asyncio.get_running_loop().create_task(run())
    try:
        done, _ = await asyncio.wait({task}, timeout=0 if immediately else HEARTBEAT_S)
    except asyncio.CancelledError:
        task.cancel()
        raise
    declaration = XML_HEAD if content_type.endswith("/xml") else b""
    if done and not immediately:
        fields, errors = task.result()
        return Response(
            status, head, _single_chunk(declaration + render(content_type, root, fields, errors))
        )
    return Response(status, head, _heartbeats(task, content_type, root, declaration))


async def _single_chunk(body: bytes) -> AsyncIterator[bytes]:
    yield body


async def _heartbeats(
    task: asyncio.Task[Report], content_type: str, root: str, declaration: bytes
) -> AsyncIterator[bytes]:
    yield declaration or b" "
    try:
        while not (await asyncio.wait({task}, timeout=HEARTBEAT_S))[0]:
            yield b" "
        fields, errors = task.result()
    finally:
        if not task.done():
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
    yield b"\r\n\r\n" + render(content_type, root, fields, errors)
