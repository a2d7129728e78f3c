"""Bulk deletion of a list of names, or of a manifest with all its segments.

The response is 200 with a report of the results (Swift API, "Bulk operations"). Each name is
decoded and then authorized individually. A failure does not stop the other deletions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from core import limits
from core.cooperative_yield import iterate_cooperatively, yield_to_others
from core.errors import NotFound, RingstackError
from core.http.server import Response
from proxy.large_objects import SLO
from proxy.snapshot import Snapshot
from proxy.swift import extract_archive, slo, version
from proxy.swift.auth import authorize_container_delete, authorize_target, commit_check, denied
from proxy.swift.bulk_result import BulkResult
from proxy.swift.call import Call
from proxy.swift.info import BULK_DELETES_MAX, BULK_FAILURES_MAX
from proxy.swift.protocol.accept import PLAIN
from proxy.swift.protocol.errors import SwiftError, status_line, status_of
from proxy.swift.protocol.names import BAD_NAME, is_name, quoted
from proxy.swift.report import Report, report_response
from proxy.swift.versioning import PARAMETER
from store.record import ObjectName

CONCURRENCY = 16
LINES_PER_TURN = 20
LINE_BYTES_MAX = 3 * (limits.CONTAINER_NAME_BYTES_MAX + limits.OBJECT_NAME_BYTES_MAX + 2)


async def handle(call: Call) -> Response:
    """Handle `bulk-delete` or `extract-archive` at any path in the account."""
    if call.identity is None:
        raise denied(call)
    return await (extract_archive.extract(call) if call.method == "PUT" else delete_many(call))


# -- Deletes --------------------------------------------------------------------------------------


async def delete_many(call: Call) -> Response:
    """Handle `?bulk-delete`, with one percent-encoded `/container[/object]` per line."""
    return await report_response(call.header(b"accept"), 200, "delete", _delete_many(call))


async def _delete_many(call: Call) -> Report:
    content_type = call.header(b"content-type")
    if content_type and not content_type.startswith(PLAIN):
        raise SwiftError(406)
    names = await read_names(call)
    result = BulkResult(BULK_FAILURES_MAX)
    await delete_names(call, [n for n in names if "/" in n.strip("/")], result)
    await delete_names(call, [n for n in names if "/" not in n.strip("/")], result)
    return result.delete_report()


async def read_names(call: Call) -> list[str]:
    """Return the decoded lines of the body.

    Undecodable bytes become surrogates, which are rejected later.
    """
    if not call.has_length:
        raise SwiftError(411)
    names: list[str] = []
    rest = b""
    body = call.request.body
    while True:
        chunk = await body.read()
        *lines, rest = (rest + chunk).split(b"\n")
        if not chunk:
            lines.append(rest)
        await yield_to_others()  # A buffered chunk is returned without waiting.
        async for line in iterate_cooperatively(filter(None, lines), LINES_PER_TURN):
            if len(line) > LINE_BYTES_MAX:
                raise SwiftError(400, "Invalid File Name")
            name = unquote_to_bytes(line.strip()).decode("utf-8", "surrogateescape")
            if name:
                names.append(name)
        if len(names) > BULK_DELETES_MAX:
            raise SwiftError(413, f"Maximum Bulk Deletes: {BULK_DELETES_MAX} per request")
        if len(rest) > LINE_BYTES_MAX:
            raise SwiftError(400, "Invalid File Name")
        if not chunk:
            return names


async def delete_names(call: Call, names: Sequence[str], result: BulkResult) -> None:
    """Delete objects or containers in concurrent batches."""
    for start in range(0, len(names), CONCURRENCY):
        if result.is_at_failure_limit:
            return
        group = names[start : start + CONCURRENCY]
        await asyncio.gather(*(_delete_path(call, name, result) for name in group))


async def _delete_path(call: Call, path: str, result: BulkResult) -> None:
    try:
        container, _, name = path.lstrip("/").partition("/")
        if not is_name(path) or not container:
            raise SwiftError(412, BAD_NAME)
        if name:
            where = ObjectName(call.account, container, name)
            await authorize_target(call, Snapshot(call.store, where), "DELETE")
            settings = await call.store.container_attributes(call.account, container)
            check = version.require_existing(settings, commit_check(call, where))
            await call.store.delete_object(where, check=check)
        else:
            await _delete_container(call, container)
        result.deleted += 1
    except NotFound:
        result.missing += 1
    except RingstackError as error:
        result.fail(path, error)


async def _delete_container(call: Call, container: str) -> None:
    try:
        await authorize_container_delete(call, container)
        await call.store.delete_container(call.account, container)
    except RingstackError as error:
        call.audit_container("DeleteContainer", container, status_of(error))
        raise
    call.audit_container("DeleteContainer", container, 204)


async def delete_large(call: Call) -> Response:
    """Handle `DELETE ?multipart-manifest=delete` for an SLO and all its segments.

    Only the current version can be deleted this way.
    """
    if PARAMETER in call.params:
        raise SwiftError(501, "An older version cannot be deleted together with its segments.")
    return await report_response(call.header(b"accept"), 200, "delete", _delete_large(call))


async def _delete_large(call: Call) -> Report:
    result = BulkResult(BULK_FAILURES_MAX)
    manifest_path = f"/{call.container}/{call.name}"
    try:
        manifest_object = await call.snapshot().read()
    except NotFound:
        result.missing += 1
        return result.delete_report()
    if SLO not in manifest_object.record.attributes and not manifest_object.record.parts:
        fields, _ = result.delete_report()
        fields["Response Status"] = status_line(400)
        fields["Response Body"] = ""
        return fields, [(quoted(manifest_path), "Not an SLO manifest")]
    if (
        SLO in manifest_object.record.attributes
    ):  # The report names segments, which reveals the manifest.
        await authorize_target(call, call.snapshot(), "GET")
    names = await slo.all_segments(call, manifest_object)
    await delete_names(call, names[:-1], result)
    await delete_names(call, names[-1:], result)
    return result.delete_report()
