"""Requests that read, restore or permanently delete one object version.

The `?version-id=` parameter selects the version. If the container was never versioned, only the
version `null` exists, and any other ID returns 400.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.errors import NotFound
from core.http.server import Response
from proxy.access import acl, ownership
from proxy.archive_names import DELETED_TYPE, draft_of
from proxy.notification.rules import COPY
from proxy.notification.selection import name_event
from proxy.replication.rules import REPLICA
from proxy.snapshot import Snapshot
from proxy.swift import versioning
from proxy.swift.auth import authorize_target, commit_check, may_copy_tags
from proxy.swift.call import Call
from proxy.swift.protocol import condition
from proxy.swift.protocol.errors import HTML, SwiftError
from proxy.swift.protocol.timestamp import http_date
from proxy.swift.quota import check_quota
from proxy.swift.versioning import format_version_id, version_of
from store.contract import Check
from store.history.versions import ATTRIBUTE, NULL
from store.record import ObjectName, ObjectRecord, StoredObject

TAGS = "s3:tags"


async def read_version(call: Call, snapshot: Snapshot) -> StoredObject:
    """Read the object or version that `snapshot` names. The read must already be authorized.

    Raise NotFound if it is missing, or SwiftError 404 if it is a delete marker.
    """
    if snapshot.version_id is not None:
        await _require_versions(call, snapshot.where, snapshot.version_id)
    stored = await snapshot.read()
    if stored.record.is_marker:
        headers = [("Content-Type", DELETED_TYPE), *versioning.version_headers(stored.record)]
        raise SwiftError(404, headers=headers)
    return stored


async def _require_versions(call: Call, where: ObjectName, version_id: bytes) -> bool:
    """Return True if the container is or was versioned.

    Raises:
        SwiftError: 400 if the container was never versioned and `version_id` is not `null`.
    """
    attributes = await call.store.container_attributes(where.account, where.container)
    if ATTRIBUTE in attributes:
        return True
    if version_id != NULL:
        text = "version-aware operations require that the container is versioned"
        raise SwiftError(400, text)
    return False


async def restore(call: Call) -> Response:
    """Restore a version by copying it in full to a new current version.

    The request is a PUT without a body. The copy gets a new version ID.
    """
    if not call.has_length:
        raise SwiftError(411)
    if call.request.body.length != 0 and await call.request.body.read():
        raise SwiftError(400, "PUT version-id requests require a zero byte body")
    where = call.where
    source = Snapshot(call.store, where, version_of(call.params))
    await authorize_target(call, source, "GET")
    source_version = await read_version(call, source)
    await check_quota(call, call.account, call.container, source_version.record.body_size)
    # The expiry applied to the object name, not to this version.
    restored_draft = draft_of(source_version.record)._replace(expires_s=0)
    # As with S3's CopyObject, the new version does not inherit the old version's grants.
    for attribute in (acl.ATTRIBUTE, ownership.OWNER_ATTRIBUTE, REPLICA):
        restored_draft.attributes.pop(attribute, None)
    if TAGS in restored_draft.attributes and not await may_copy_tags(
        call, source, restored_draft.attributes[TAGS]
    ):
        del restored_draft.attributes[TAGS]
    check = commit_check(call, where, condition.write_check(call.headers))
    name_event(COPY)
    stored = await call.store.copy_object(source_version, where, restored_draft, check=check)
    etag, modified = condition.record_etags(stored.record)[0], http_date(stored.record.modified_us)
    headers = [HTML, ("Etag", etag), ("Last-Modified", modified)]
    return Response(201, headers + versioning.version_headers(stored.record))


async def delete(call: Call, check: Check | None) -> Response:
    """Permanently delete a version. If it was the newest, the previous version becomes current."""
    where, version_id = call.where, version_of(call.params)
    assert version_id is not None
    has_versions = await _require_versions(call, where, version_id)
    try:
        if not has_versions:
            await call.store.delete_object(where, check=check)
            return Response(204, [HTML])
        await call.store.delete_version(where, version_id, check=check)
    except NotFound:
        raise SwiftError(404) from None
    try:
        current = format_version_id((await call.store.get_object(where)).record.version_id)
    except NotFound:
        current = versioning.NULL_VERSION_TEXT
    version_headers = [
        ("X-Object-Version-Id", format_version_id(version_id)),
        ("X-Object-Current-Version-Id", current),
    ]
    return Response(204, [HTML, *version_headers])


def require_existing(container: Mapping[str, str], check: Check | None) -> Check | None:
    """Extend `check` so that a delete in a versioned container requires an object.

    Otherwise the delete would leave a marker for an object that does not exist.
    """
    if ATTRIBUTE not in container:
        return check

    def both(record: ObjectRecord | None) -> None:
        if check is not None:
            check(record)
        if record is None:
            raise NotFound("NoSuchObject", "there is no such object")

    return both
