"""The import of all objects of one bucket."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator
from functools import partial

from core.errors import Conflict, Refused, RingstackError, Unavailable
from core.limits import OBJECT_NAME_BYTES_MAX
from proxy.s3.protocol.route import is_text
from proxy.transfer import upload
from proxy.transfer.client import Rejected, RemoteBucket
from ringstack.importer.journal import Journal
from ringstack.importer.listing import encode_mutable, list_pages, with_retries
from ringstack.importer.plan import NULL, Plan, Version, plan_key
from ringstack.importer.report import Options, Report
from ringstack.importer.version_copy import Source, VersionCopier
from store.concurrent import map_concurrently

UPLOADS = "uploads"  # A fact of the journal: the multipart uploads in progress.
OUTAGE_KEYS = 20  # So many consecutive keys without a response end the import of a bucket.
# No later run can copy these versions, so they do not hold back the newer versions of their key.
PERMANENT_CODES = frozenset(
    {"CustomerKey", "BadMetadata", "MetadataTooLarge", "InvalidTag", "InvalidRedirectLocation"}
)
ADVICE = {
    "BadDigest": "its content does not match its ETag or checksum in the source; if the source's "
    "ETags are not MD5s, pass --ignore-etags",
    "PreconditionFailed": "it changed in the destination after the listing: run the import again",
}


class ObjectImport:
    """One run over the objects of a bucket."""

    def __init__(
        self,
        source: Source,
        destination: RemoteBucket,
        journal: Journal,
        options: Options,
        report: Report,
    ) -> None:
        self._source, self._destination, self._journal = source, destination, journal
        self._options, self._report, self._counts = options, report, report.counts
        self._copier = VersionCopier(source, destination, options, report, self._record_upload)
        self._uploads: dict[str, list[str]] = {}
        self._unavailable = 0

    async def run(self, *, has_destination: bool) -> None:
        """Import the differences, or raise RingstackError if a listing or a service fails."""
        self._report.activity = f"{self._destination.name}: listing"
        await self._abort_uploads()
        self._journal.begin_listings()
        await self._list_source()
        if has_destination:
            async for page in list_pages(self._destination):
                self._journal.add(page, is_source=False)
        self._journal.commit()
        self._counts["keys"] = self._journal.key_count()
        self._report.activity = self._destination.name
        jobs = self._options.jobs
        await map_concurrently([self._journal.each_key()] * jobs, self._work, concurrency=jobs)

    async def _work(self, keys: Iterator[str]) -> None:
        for key in keys:
            await self._import_key(key)
            await asyncio.sleep(0)  # An unchanged key sends no request.

    async def _list_source(self) -> None:
        source = self._source
        async for page in list_pages(
            source.bucket, versioned=source.versioned, is_minio=source.is_minio
        ):
            storable = []
            for version in page:
                key = version.key
                if not is_text(key) or "\0" in key or len(key.encode()) > OBJECT_NAME_BYTES_MAX:
                    self._problem(
                        version, "a key must have at most 1,024 bytes of UTF-8, and no NUL"
                    )
                else:
                    storable.append(version)
            if sample := next((version for version in storable if not version.is_marker), None):
                await with_retries(partial(source.check_permissions, sample))
            self._journal.add(storable, is_source=True)
            self._counts["listed"] += len(page)

    def _record_upload(self, key: str, upload_id: str) -> None:
        self._uploads.setdefault(key, []).append(upload_id)
        self._journal.set_facts(UPLOADS, json.dumps(self._uploads))

    async def _abort_uploads(self) -> None:
        """Abort the multipart uploads that an interrupted run has left."""
        for text in () if self._options.dry_run else self._journal.facts(UPLOADS):
            for key, upload_ids in json.loads(text).items():
                for upload_id in upload_ids:
                    with contextlib.suppress(Rejected):  # The upload was completed.
                        await self._destination.call("DELETE", key, {"uploadId": upload_id})

    def _problem(self, version: Version, text: str) -> None:
        suffix = "" if version.id == NULL else f" (version {version.id})"
        self._report.problem(f"{self._destination.name}/{version.key}{suffix}", text)

    async def _import_key(self, key: str) -> None:
        source, former, copies = self._journal.histories(key)
        is_current = True

        async def attempt() -> None:
            nonlocal is_current
            listed = list(copies) if is_current else await self._list_copies(key)
            is_current = self._options.dry_run  # A failed write may have taken effect.
            await self._reconcile(source, former, listed)

        try:
            await with_retries(attempt)
            self._unavailable = 0
            self._uploads.pop(key, None)
        except RingstackError as error:
            self._report.problem(
                f"{self._destination.name}/{key}", ADVICE.get(error.code, error.message)
            )
            self._unavailable += isinstance(error, Unavailable)
            if self._unavailable >= OUTAGE_KEYS:
                # Adjacent damaged objects must not end every run at the same place.
                await self._source.bucket.probe()
                await RemoteBucket(self._destination.client).probe()
                if error.code == "StorageFull":
                    raise
                self._unavailable = 0
        self._counts["keys done"] += 1

    async def _list_copies(self, key: str) -> list[Version]:
        copies = []
        async for page in list_pages(self._destination, key):
            copies += [version for version in page if version.key == key]
            if page and page[-1].key != key:
                break
        return copies[::-1]

    async def _reconcile(
        self, source: list[Version], former: list[Version], copies: list[Version]
    ) -> None:
        options, plan = self._options, await self._plan(source, former, copies)
        for version, copy in plan.equal:
            await self._update(version, copy)
        for version in plan.new:
            if (new_copy := await self._add(version, copies)) and not options.dry_run:
                plan.equal.append((version, new_copy))
        for version, copy in plan.deleted:
            if not options.delete:
                self._counts["no longer listed"] += 1
            elif await self._source.has(version):
                self._problem(version, "the source hides it from listings, so it may be outdated")
            else:
                await self._remove(copy, copies)
                self._counts["deleted"] += 1
        if former:
            with_copies = {version for version, _ in plan_key([], former, copies).deleted}
            for version in set(former) - with_copies:
                self._journal.forget(version)
        for version, copy in plan.equal if options.verify else ():
            if not version.is_marker:
                await self._copier.verify(version, copy)
            self._counts["verified"] += 1

    async def _plan(
        self, source: list[Version], former: list[Version], copies: list[Version]
    ) -> Plan:
        """Plan a key. Its obstacles are reported, or removed if --overwrite allows that."""
        overwrite, plan = self._options.overwrite, plan_key(source, former, copies)
        while overwrite and plan.has_conflict and not plan.new and copies[-1].is_marker:
            await self._remove(copies[-1], copies)
            plan = plan_key(source, former, copies)
        if plan.has_conflict and not (overwrite and plan.new):
            kind = "a delete marker" if copies[-1].is_marker else "an object"
            is_replaceable = plan.new or copies[-1].is_marker
            remedy = "pass --overwrite to replace it" if is_replaceable else "it remains current"
            raise Conflict("Exists", f"the destination has {kind} that was not imported: {remedy}")
        for gap in plan.gaps:
            try:
                if not gap.is_marker:
                    await self._copier.inspect(gap)
            except Refused as error:
                self._problem(gap, error.message)
                continue
            if overwrite and not plan.has_conflict:
                later = set(source[source.index(gap) :])
                await self._remove_all([pair for pair in plan.equal if pair[0] in later], copies)
                return plan_key(source, former, copies)
            self._problem(gap, "only newer versions are imported: --overwrite rebuilds the history")
        return plan

    async def _add(self, version: Version, copies: list[Version]) -> Version | None:
        try:
            copy, mutable = await self._copier.copy(version, copies[-1] if copies else None)
        except Refused as error:
            if error.code not in PERMANENT_CODES:
                raise
            self._problem(version, error.message)
            return None
        if copy.id == NULL:
            copies[:] = [other for other in copies if other.id != NULL]
        copies.append(copy)
        self._journal.set_applied(version, encode_mutable(mutable))
        self._counts["copied"] += 1
        return copy

    async def _update(self, version: Version, copy: Version) -> None:
        outcome = "unchanged"
        if (
            not version.is_marker
            and encode_mutable(new := await self._source.mutable(version)) != version.applied
        ):
            query = {"versionId": copy.id}
            old = await upload.read_mutable(self._destination, copy.key, query)
            outcome = outcome if old == new else "updated"
            if old != new and not self._options.dry_run:
                self._journal.set_applied(version, "")
                await upload.update_mutable(self._destination, copy.key, query, old, new)
            self._journal.set_applied(version, encode_mutable(new))
        self._counts[outcome] += 1

    async def _remove_all(
        self, pairs: list[tuple[Version, Version]], copies: list[Version]
    ) -> None:
        """Remove copies in order to import them again. A lock must not stop that halfway."""
        for version, _ in pairs:
            locks = None if version.is_marker else await self._source.mutable(version)
            if locks and (locks.is_held or locks.at(self._destination.client.env.wall_us()).mode):
                raise Conflict("Locked", "an older version is missing, and a newer one is locked")
        for _, copy in pairs:
            await self._remove(copy, copies)

    async def _remove(self, copy: Version, copies: list[Version]) -> None:
        condition = {} if copy.is_marker else {"if-match": f'"{copy.etag}"'}
        if not self._options.dry_run:
            await self._destination.call(
                "DELETE", copy.key, {"versionId": copy.id}, upload.BYPASS | condition
            )
        copies.remove(copy)
