"""DeleteObjects: up to 1000 keys in one request, each with its own outcome."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from core.errors import RingstackError
from core.http.server import Response
from proxy.authorization import is_allowed_by_role, write_context
from proxy.s3.authorization import ConditionValues, commit_check, require
from proxy.s3.call import Call, xml_response
from proxy.s3.operations.object import DeleteResult, delete_object_or_version, wants_bypass
from proxy.s3.protocol import checksum
from proxy.s3.protocol.condition import WriteCondition, entry_condition
from proxy.s3.protocol.errors import S3Error, to_s3_error
from proxy.s3.protocol.route import check_key
from proxy.s3.protocol.xml import Node, document, element
from proxy.s3.versioning import format_version_id, parse_version_id
from proxy.snapshot import Snapshot
from store.concurrent import map_concurrently
from store.contract import Check, VersionDelete
from store.record import ObjectRecord

ENTRIES_MAX = 1000
CONCURRENT_MAX = 128  # Concurrent deletions share their messages and syncs.


class Entry(NamedTuple):
    """One key to delete."""

    key: str
    version: str | None
    condition: WriteCondition | None


class Outcome(NamedTuple):
    """The result for one entry. `error` is None if the deletion succeeded."""

    entry: Entry
    error: S3Error | None
    result: DeleteResult = DeleteResult()


async def delete_objects(call: Call) -> Response:
    """Handle DeleteObjects. As in S3, the body needs Content-MD5 or a checksum."""
    if b"content-md5" not in call.headers and checksum.requested_checksum(call.headers) is None:
        raise S3Error(
            "InvalidRequest",
            "Missing required header for this request: Content-MD5 OR x-amz-checksum-*",
        )
    node = await call.read_document("Delete")
    node.only("Object", "Quiet")
    entries = [_parse_entry(child) for child in node.all("Object")]
    if not 1 <= len(entries) <= ENTRIES_MAX:
        raise S3Error("MalformedXML")
    quiet = (node.value("Quiet") or "").strip().lower() == "true"
    if is_allowed_by_role(
        call.identity, call.account, "s3:DeleteObject"
    ):  # Other callers must not learn whether the bucket exists.
        await call.store.get_container(call.account, call.bucket)
    outcomes = await _delete_all(call, entries)
    return xml_response(
        document("DeleteResult", *[_render(outcome, quiet=quiet) for outcome in outcomes])
    )


def _parse_entry(node: Node) -> Entry:
    node.only("Key", "VersionId", "ETag", "LastModifiedTime", "Size")
    key = node.value("Key")
    if not key:
        raise S3Error("MalformedXML")
    condition = entry_condition(
        node.value("ETag"), node.value("Size"), node.value("LastModifiedTime")
    )
    return Entry(key, node.value("VersionId"), condition)


async def _delete_all(call: Call, entries: Sequence[Entry]) -> list[Outcome]:
    """Delete keys concurrently and return the outcomes in the order of the entries."""
    by_key: dict[str, list[Entry]] = {}
    for entry in entries:
        by_key.setdefault(entry.key, []).append(entry)

    async def work(group: list[Entry]) -> Iterator[Outcome]:
        return iter(await _delete_key(call, group))

    results = await map_concurrently(list(by_key.values()), work, concurrency=CONCURRENT_MAX)
    outcomes = dict(zip(by_key, results, strict=True))
    return [next(outcomes[entry.key]) for entry in entries]


async def _delete_key(call: Call, entries: Sequence[Entry]) -> list[Outcome]:
    """Process the entries of one key.

    Its versions share a record, so one mutation deletes them all.
    """
    outcomes: dict[int, Outcome] = {}
    batch: dict[int, VersionDelete] = {}
    for index, entry in enumerate(entries):
        try:
            version_id = parse_version_id(entry.version) if entry.version else None
            check = await _authorize(call, entry, version_id)
            if version_id is None:
                deleted = await delete_object_or_version(call, entry.key, None, check)
                outcomes[index] = Outcome(entry, None, deleted)
            else:
                batch[index] = VersionDelete(version_id, check, wants_bypass(call))
        except RingstackError as error:
            outcomes[index] = Outcome(entry, to_s3_error(error))
    results = await _delete_versions(call, entries[0].key, list(batch.values()))
    for (index, request), result in zip(batch.items(), results, strict=True):
        if not isinstance(result, RingstackError):
            deleted = DeleteResult(request.version_id, result.is_marker)
            outcomes[index] = Outcome(entries[index], None, deleted)
        elif result.code == "NoSuchVersion":  # Deleting a missing version succeeds.
            outcomes[index] = Outcome(entries[index], None, DeleteResult(request.version_id))
        else:
            outcomes[index] = Outcome(entries[index], to_s3_error(result))
    return [outcomes[index] for index in range(len(entries))]


async def _delete_versions(
    call: Call, key: str, requests: Sequence[VersionDelete]
) -> Sequence[ObjectRecord | RingstackError]:
    if not requests:
        return ()
    try:
        return await call.store.delete_versions(call.name_of(key), requests)
    except RingstackError as error:
        return [error] * len(requests)


async def _authorize(call: Call, entry: Entry, version_id: bytes | None) -> Check | None:
    """Authorize one entry and return its commit condition, or raise S3Error."""
    check_key(entry.key)
    condition, suffix = entry.condition, "" if version_id is None else "Version"
    actions = ["s3:DeleteObject" + suffix]
    if condition not in {None, WriteCondition("*")}:
        actions.append("s3:GetObject" + suffix)
    if version_id is not None and wants_bypass(call):
        actions.append("s3:BypassGovernanceRetention")
    values: ConditionValues = {}
    if condition is not None and condition.match is not None:
        values = write_context({b"if-match": condition.match.encode()}, creates_object=None)
    target = Snapshot(call.store, call.name_of(entry.key), version_id)
    results = [await require(call, action, call.location, target, values) for action in actions]
    return commit_check(results, None if condition is None else condition.check)


def _render(outcome: Outcome, *, quiet: bool) -> str:
    entry, error, deleted = outcome
    key = element("Key", entry.key)
    if entry.version:
        key += element("VersionId", entry.version)
    if error is not None:
        return (
            f"<Error>{key}{element('Code', error.code)}{element('Message', error.message)}</Error>"
        )
    if deleted.is_marker and deleted.version_id is not None:
        key += element("DeleteMarker", "true")
        key += element("DeleteMarkerVersionId", format_version_id(deleted.version_id))
    return "" if quiet else f"<Deleted>{key}</Deleted>"
