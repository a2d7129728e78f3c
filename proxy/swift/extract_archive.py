"""Archive extraction: `PUT ?extract-archive=tar|tar.gz|tar.bz2`.

The request path followed by the entry's name gives the container and object. For a request to an
account, the first directory names the container, which is created if missing.

Each entry's name is decoded and then authorized, and dot segments are not resolved. Extended
attributes become metadata.
"""

from __future__ import annotations

from typing import Any

from core import limits
from core.errors import NotFound, Refused, RingstackError
from core.http.server import BodyTruncated, Response
from proxy.snapshot import Snapshot
from proxy.swift import draft
from proxy.swift.auth import authorize_target, commit_check, require_owner
from proxy.swift.bulk_result import BulkResult
from proxy.swift.call import Call
from proxy.swift.info import ARCHIVE_CONTAINERS_MAX, ARCHIVE_FAILURES_MAX
from proxy.swift.protocol import metadata, tar_reader
from proxy.swift.protocol.errors import SwiftError, status_line
from proxy.swift.protocol.names import BAD_NAME, check_container, check_object, is_name
from proxy.swift.quota import check_quota
from proxy.swift.report import Report, report_response
from store.record import BodyDigest, Draft, ObjectName


async def extract(call: Call) -> Response:
    """Store every regular file of the archive as an object, and return a report."""
    archive_format = call.params["extract-archive"].strip(".").lower()
    if archive_format not in tar_reader.INFLATERS:
        raise SwiftError(400, "Unsupported archive format", html=True)
    return await report_response(
        call.header(b"accept"), 200, "extract", _extract(call, archive_format)
    )


async def _extract(call: Call, archive_format: str) -> Report:
    if not call.has_length:
        raise SwiftError(411)
    unpacker = Unpacker(call, archive_format)
    try:
        await unpacker.run()
    except BodyTruncated:
        raise
    except Refused as error:
        fields, errors = unpacker.report()
        fields["Response Status"] = status_line(400)
        fields["Response Body"] = error.message
        return fields, errors
    return unpacker.report()


class Unpacker:
    """Extractor of one archive into the store."""

    def __init__(self, call: Call, archive_format: str) -> None:
        self._call = call
        self._tar = tar_reader.TarReader(
            tar_reader.decompress(call.request.body.__aiter__(), archive_format)
        )
        self._base = "/".join(part for part in (call.container, call.name.rstrip("/")) if part)
        attributes = metadata.object_attributes(call.headers)
        self._base_draft = Draft("", attributes, draft.expiry_of(call.headers, call.now_us))
        self._result = BulkResult(ARCHIVE_FAILURES_MAX)
        # Maps each container seen to whether it was newly created.
        self._containers: dict[str, bool] = {}
        self._created = 0

    async def run(self) -> None:
        """Store the entries in order.

        Raise Refused("BadArchive") or BodyTruncated if the archive is invalid or incomplete.
        """
        while (
            not self._result.is_at_failure_limit and (entry := await self._tar.next()) is not None
        ):
            path = entry.name.removeprefix("./").lstrip("/")
            if self._base:
                path = f"{self._base}/{path}"
            if "/" not in path:
                continue  # Skip a file that is outside any container.
            try:
                await self._store(entry, path)
            except RingstackError as error:
                if isinstance(error, BodyTruncated) or error.code == "BadArchive":
                    raise
                self._result.fail(path, error)

    def report(self) -> Report:
        """Return the report of the extraction so far."""
        fields: dict[str, Any] = {
            "Number Files Created": self._created,
            "Response Body": "",
            "Response Status": status_line(201),
        }
        if self._result.errors:
            fields["Response Status"] = status_line(self._result.error_status)
        elif not self._created:
            fields["Response Status"] = status_line(400)
            fields["Response Body"] = "Invalid Tar File: No Valid Files"
        return fields, self._result.errors

    async def _store(self, entry: tar_reader.Entry, path: str) -> None:
        call = self._call
        container, _, name = path.partition("/")
        if not is_name(path) or not container or not name:
            raise SwiftError(412, BAD_NAME)
        check_container(container)
        check_object(name)
        if entry.size > limits.PUT_BYTES_MAX:
            raise SwiftError(413)
        where = ObjectName(call.account, container, name)
        await authorize_target(call, Snapshot(call.store, where), "PUT")
        await self._ensure_container(container)
        await check_quota(call, call.account, container, entry.size)
        entry_draft = self._draft(entry, name)

        def finish(digest: BodyDigest) -> Draft:
            del digest
            return entry_draft

        await call.store.put_object(
            where, self._tar.body(), finish, check=commit_check(call, where)
        )
        self._created += 1

    def _draft(self, entry: tar_reader.Entry, name: str) -> Draft:
        """Return an entry's draft. Its extended attributes override the request headers."""
        attributes = dict(self._base_draft.attributes)
        content_type = draft.content_type_of(self._call.headers, name)
        for key, value in entry.attributes.items():
            raw = value.encode("utf-8", "surrogateescape")
            if key == "mime_type":
                content_type = metadata.text_of(raw)
            elif key.startswith("meta."):
                item = key[5:].lower()
                metadata.check_token(item)
                metadata.check_item("object", item, raw)
                attributes["meta:" + item] = metadata.text_of(raw)
        metadata.check_totals((k[5:], v) for k, v in attributes.items() if k.startswith("meta:"))
        return Draft(content_type, attributes, self._base_draft.expires_s)

    async def _ensure_container(self, container: str) -> None:
        """Create a container for the archive if it is missing, checking each only once."""
        call, seen_containers = self._call, self._containers
        if container in seen_containers:
            return
        try:
            await call.store.get_container(call.account, container)
            seen_containers[container] = False
        except NotFound:
            require_owner(call, "PUT", container)
            if sum(seen_containers.values()) >= ARCHIVE_CONTAINERS_MAX:
                raise SwiftError(
                    400, f"More than {ARCHIVE_CONTAINERS_MAX} containers to create from tar."
                ) from None
            await call.store.create_container(call.account, container, policy=None, change={})
            call.audit_container("PutContainer", container, 201)
            seen_containers[container] = True
