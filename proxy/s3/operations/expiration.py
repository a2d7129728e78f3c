"""Execution of lifecycle rules: expiry, transitions and aborting stale uploads.

Each bucket with rules has a registration: an empty object in a reserved account. The worker lists
the registrations instead of scanning all buckets. A registration is written before the rules and
removed after them. It also records the position and start time of the current pass, so the pass
resumes after a crash. If that pass started on an earlier day, today's pass follows it.

Each deletion or transition is decided from the object's record and the bucket's rules at that
moment.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import chain
from os.path import commonprefix
from types import MappingProxyType
from typing import NamedTuple, cast

from core.aws.caller import Identity
from core.env import Env
from core.errors import Conflict, NotFound, PreconditionFailed, RingstackError
from core.observability.request_scope import RequestScope
from proxy.notification.selection import BY_LIFECYCLE
from proxy.quota import Quotas
from proxy.replication.rules import awaits_copy
from proxy.s3 import lifecycle, storage_class, upload
from proxy.s3.call import Call
from proxy.s3.lifecycle import DAY_US, SECOND_US, Rule
from proxy.s3.operations.multipart import abort_upload
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import Target
from proxy.s3.sigv4 import Verified
from proxy.s3.storage_class import PolicyByClass
from store.concurrent import map_concurrently
from store.container import container_pins
from store.contract import PRUNE_VERSIONS_MAX, Store
from store.history.versions import ATTRIBUTE
from store.record import (
    OBJECTS,
    STORAGE_CLASS,
    UPLOADS,
    Draft,
    ListQuery,
    ObjectName,
    ObjectRecord,
    ObjectRow,
)

log = logging.getLogger("ringstack.lifecycle")

ACCOUNT, CONTAINER = ".lifecycle", "buckets"
# Attributes of a registration: the start of the last complete pass, and the position and start of
# the current pass.
DONE, POSITION, STARTED = "s3:done-us", "s3:place", "s3:begun-us"
# A registration younger than this may belong to rules that are still being written.
REGISTRATION_GRACE_US = 3600 * SECOND_US
VERSIONS = "versions"  # Processed after the objects.
PAGE = 1000
CONCURRENCY = 8
MOVE_CONCURRENCY = 2  # Each move holds several stripes in memory.
POLL_S = 600.0


class LifecycleCounts(NamedTuple):
    """Counts of the actions of a lifecycle pass."""

    objects: int = 0
    uploads: int = 0
    versions: int = 0
    moved: int = 0  # Objects and versions moved to another storage class.

    def __add__(self, other: object) -> LifecycleCounts:
        """Return the field-wise sum."""
        assert isinstance(other, LifecycleCounts)
        return LifecycleCounts(*(count + more for count, more in zip(self, other, strict=True)))


def _registration_name(account: str, bucket: str) -> ObjectName:
    return ObjectName(ACCOUNT, CONTAINER, f"{account}/{bucket}")


async def register_bucket(env: Env, store: Store, account: str, bucket: str) -> None:
    """Add a bucket to the lifecycle worker's list, resetting any saved progress.

    The worker's next pass then processes the bucket, even if it was already processed today.
    """
    draft = Draft("application/x-ringstack-lifecycle", {}, etag=env.random_bytes(16).hex())
    try:
        await store.put_bytes(_registration_name(account, bucket), b"", draft)
    except NotFound:
        await store.create_container(ACCOUNT, CONTAINER, policy=None, change={})
        await store.put_bytes(_registration_name(account, bucket), b"", draft)


async def _unthrottled(byte_count: int) -> None:
    del byte_count


class LifecycleWorker:
    """The lifecycle worker for one store.

    `day_us` is the length of a rule's day, which tests shorten. `classes` maps storage classes to
    their storage policies. `throttle` throttles rewrites by waiting until the given number of bytes
    may be written.
    """

    def __init__(
        self,
        env: Env,
        store: Store,
        *,
        day_us: int = DAY_US,
        classes: PolicyByClass = MappingProxyType({}),
        throttle: Callable[[int], Awaitable[None]] = _unthrottled,
    ) -> None:
        self._env = env
        self._store = store
        self._quotas = Quotas(store)
        self._day_us = day_us
        self._classes = classes
        self._throttle = throttle
        self.done = LifecycleCounts()
        self._needs_retry = False  # An action in the current bucket failed and must be retried.

    async def run_forever(
        self, is_responsible: Callable[[], bool], now_us: Callable[[], Awaitable[int]]
    ) -> None:
        """Run lifecycle passes periodically until cancelled.

        A pass is skipped if `is_responsible` returns False. `now_us` must never return a time later
        than the true time, or objects would expire early.
        """
        pause_s = min(POLL_S, self._day_us / SECOND_US / 2)
        while True:
            await asyncio.sleep(pause_s * (0.75 + 0.5 * self._env.random()))
            if not is_responsible():
                continue
            try:
                counts = await self.run_pass(await now_us())
            except RingstackError as error:
                log.warning("lifecycle pass failed and will be retried: %s", error.message)
                continue
            except Exception:  # Nothing would restart this task.
                log.exception("lifecycle pass failed and will be retried")
                continue
            if any(counts):
                log.info(
                    "%d objects expired, %d uploads aborted, %d noncurrent versions removed, "
                    "%d objects and versions transitioned",
                    *counts,
                )

    async def run_pass(self, now_us: int) -> LifecycleCounts:
        """Apply the lifecycle rules of every registered bucket not yet processed today.

        Raise Unavailable if the registered buckets cannot be listed.
        """
        counts, marker = LifecycleCounts(), ""
        while True:
            try:
                page = await self._store.list_objects(
                    ACCOUNT, CONTAINER, ListQuery(marker=marker, limit=PAGE)
                )
            except NotFound:  # No bucket has ever had rules.
                return counts
            for row in page.rows:
                account, _, bucket = row.name.partition("/")
                container_pins.begin()  # A deleted bucket's rules must not reach its successor.
                try:
                    with RequestScope({BY_LIFECYCLE: True}):
                        counts += await self._process_bucket(account, bucket, now_us)
                except Exception:  # Continue with the other buckets.
                    log.exception("lifecycle processing of %s failed and will be retried", row.name)
                finally:
                    container_pins.release()
            if not page.truncated or not page.rows:
                return counts
            marker = page.rows[-1].name

    async def _process_bucket(self, account: str, bucket: str, now_us: int) -> LifecycleCounts:
        where = _registration_name(account, bucket)
        try:
            registration = (await self._store.get_object(where)).record
        except NotFound:
            return LifecycleCounts()
        progress, etag = registration.attributes, registration.etag
        if now_us // self._day_us == int(progress.get(DONE, "0")) // self._day_us:
            return LifecycleCounts()
        self._needs_retry = False
        counts, marker = LifecycleCounts(), progress.get(POSITION, "")
        started = progress.get(STARTED, "0") if marker else str(now_us)
        for space in (OBJECTS, VERSIONS, UPLOADS):
            while True:
                rules = await self._rules(account, bucket)
                if not rules:
                    await self._unregister(account, bucket, now_us)
                    return counts
                page, more = await self._page(account, bucket, space, marker, rules)
                counts += await self._process_page(account, bucket, space, page, rules, now_us)
                if self._needs_retry:
                    started = "0"  # This forces another pass.
                if not more:
                    break
                marker = page[-1].name
                # The other spaces restart from the beginning after a crash.
                if space == OBJECTS:
                    await self._save_progress(where, etag, {POSITION: marker, STARTED: started})
            marker = ""
        await self._save_progress(where, etag, {POSITION: "", DONE: started})
        return counts

    async def _rules(self, account: str, bucket: str) -> tuple[Rule, ...]:
        """Return a bucket's current rules, or none if the bucket is deleted."""
        try:
            record = await self._store.get_container(account, bucket)
        except NotFound:
            return ()
        return lifecycle.rules_of(record.attributes)

    async def _unregister(self, account: str, bucket: str, now_us: int) -> None:
        """Remove a bucket that has no lifecycle rules from the worker's list.

        An entry younger than `REGISTRATION_GRACE_US` remains, because a request may still be
        writing the rules.
        """

        def check(record: ObjectRecord | None) -> None:
            if record is not None and record.modified_us + REGISTRATION_GRACE_US > now_us:
                raise PreconditionFailed(
                    "NoteIsYoung",
                    "a write of the bucket's lifecycle rules may still be in progress",
                )

        with contextlib.suppress(NotFound, PreconditionFailed):
            await self._store.delete_object(_registration_name(account, bucket), check=check)
            if await self._rules(account, bucket):
                await register_bucket(self._env, self._store, account, bucket)

    async def _save_progress(self, where: ObjectName, etag: str, change: dict[str, str]) -> None:
        """Save the scan progress in a bucket's registration record.

        Do nothing if the record no longer has `etag`, which means that the rules have changed.
        """

        def with_progress(record: ObjectRecord) -> Draft:
            if record.etag != etag:
                raise PreconditionFailed("NewNote", "the rules have changed")
            return Draft(record.content_type, record.attributes | change, etag=record.etag)

        with contextlib.suppress(NotFound, PreconditionFailed):
            await self._store.update_object(where, with_progress)

    async def _page(
        self, account: str, bucket: str, space: str, marker: str, rules: Sequence[Rule]
    ) -> tuple[list[ObjectRow], bool]:
        """Return the next page of names that any rule may match, and whether more follow."""
        prefixes = [rule.prefix for rule in rules if rule.enabled]
        if not prefixes:
            return [], False
        prefix = commonprefix(prefixes)  # noqa: RUF071 - key prefixes are per character
        query = ListQuery(prefix=prefix, marker=marker, limit=PAGE)
        try:
            if space == VERSIONS:
                return await self._names_with_versions(account, bucket, query)
            page = await self._store.list_objects(account, bucket, query, space=space)
        except NotFound:
            return [], False
        return page.rows, page.truncated and bool(page.rows)

    async def _names_with_versions(
        self, account: str, bucket: str, query: ListQuery
    ) -> tuple[list[ObjectRow], bool]:
        """List each name that has a noncurrent version or a delete marker, once."""
        if ATTRIBUTE not in await self._store.container_attributes(account, bucket):
            return [], False
        page = await self._store.list_versions(account, bucket, query)
        names = {
            row.name: ObjectRow(row.name, None)
            for row in page.rows
            if row.summary is not None and (row.summary.marker or not row.is_latest)
        }
        last = page.rows[-1].name if page.rows else ""
        if last and last not in names:
            names[last] = ObjectRow(last, None)  # The marker for the next page.
        return list(names.values()), page.truncated and bool(page.rows)

    async def _process_page(
        self,
        account: str,
        bucket: str,
        space: str,
        page: Sequence[ObjectRow],
        rules: Sequence[Rule],
        now_us: int,
    ) -> LifecycleCounts:
        enabled = [rule for rule in rules if rule.enabled]
        if space == UPLOADS:
            abandoned = [row for row in page if self._is_abandoned(row, enabled, now_us)]
            results = await map_concurrently(
                abandoned,
                lambda row: self._abort(account, bucket, row, now_us),
                concurrency=CONCURRENCY,
            )
            counts = LifecycleCounts(uploads=sum(results))
        elif space == VERSIONS:
            pruned = await map_concurrently(
                [row.name for row in page],
                lambda name: self._prune(account, bucket, name, now_us),
                concurrency=CONCURRENCY,
            )
            counts = sum(pruned, LifecycleCounts())
        else:
            due = [row.name for row in page if self._is_due(row, enabled, now_us)]
            results = await map_concurrently(
                due,
                lambda name: self._delete(account, bucket, name, now_us),
                concurrency=CONCURRENCY,
            )
            deleted = {name for name, is_gone in zip(due, results, strict=True) if is_gone}
            movable = [
                row.name
                for row in page
                if row.name not in deleted and self._is_movable(row, enabled, now_us)
            ]
            moved = await map_concurrently(
                movable,
                lambda name: self._move(account, bucket, name, now_us),
                concurrency=MOVE_CONCURRENCY,
            )
            counts = LifecycleCounts(objects=sum(results), moved=sum(moved))
        self.done += counts
        return counts

    def _is_due(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Return True if a listed object may have expired. Its tags are not checked yet."""
        summary = row.summary
        return summary is not None and any(
            rule.covers(row.name, summary.size)
            and self._has_expired(rule, summary.modified_us, now_us)
            for rule in rules
        )

    def _has_expired(self, rule: Rule, modified_us: int, now_us: int) -> bool:
        end_us = rule.expiry_us(modified_us, self._day_us)
        return end_us is not None and end_us <= now_us

    async def _delete(self, account: str, bucket: str, key: str, now_us: int) -> bool:
        """Delete an object if a rule still requires it, and return True if deleted."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]

        def check(record: ObjectRecord | None) -> None:
            if record is None or not any(
                rule.applies_to(key, record) and self._has_expired(rule, record.modified_us, now_us)
                for rule in rules
            ):
                raise PreconditionFailed(
                    "NotExpired", "no lifecycle rule currently applies to this object"
                )

        try:
            await self._store.delete_object(ObjectName(account, bucket, key), check=check)
        except (PreconditionFailed, NotFound, Conflict):
            return False
        except RingstackError as error:
            return self._record_failure(bucket, key, error)
        return True

    def _is_movable(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Return True if a listed object may need a transition. Tags are not checked yet."""
        summary = row.summary
        if summary is None:
            return False
        due_classes = (
            rule.due_classes(summary.size, summary.modified_us, now_us, self._day_us)
            for rule in rules
            if rule.transitions and rule.covers(row.name, summary.size)
        )
        current_class = summary.storage_class or storage_class.STANDARD
        return bool(
            storage_class.transition_target(current_class, chain.from_iterable(due_classes))
        )

    async def _move(self, account: str, bucket: str, key: str, now_us: int) -> bool:
        """Move an object to the class that the rules require, and return True if moved."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        where = ObjectName(account, bucket, key)

        def target_class(record: ObjectRecord) -> str:
            names = (
                rule.due_classes(record.size, record.modified_us, now_us, self._day_us)
                for rule in rules
                if rule.transitions and rule.applies_to(key, record)
            )
            current_class = storage_class.class_of(record.attributes)
            return storage_class.transition_target(current_class, chain.from_iterable(names))

        try:
            record = (await self._store.get_object(where)).record
        except NotFound:
            return False
        except RingstackError as error:
            return self._record_failure(bucket, key, error)
        name = target_class(record)
        if not name:
            return False
        await self._throttle(record.body_size)
        return await self._move_to_class(where, name, target_class)

    async def _move_to_class(
        self,
        where: ObjectName,
        name: str,
        target_class: Callable[[ObjectRecord], str],
        version_id: bytes | None = None,
    ) -> bool:
        """Move an object or version to class `name`, if still required at commit time."""

        def check(record: ObjectRecord | None) -> None:
            if record is None or target_class(record) != name:
                raise PreconditionFailed(
                    "NotMoved",
                    "no lifecycle rule currently transitions this object to that storage class",
                )

        change = {STORAGE_CLASS: name}
        try:
            await self._store.move_object(
                where, self._classes.get(name, ""), change, check=check, version_id=version_id
            )
        except (PreconditionFailed, NotFound, Conflict):
            return False
        except RingstackError as error:
            return self._record_failure(where.container, where.name, error)
        return True

    async def _prune(self, account: str, bucket: str, key: str, now_us: int) -> LifecycleCounts:
        """Delete an object's expired versions, and move those due for a transition.

        A long history is processed in windows, oldest first. The rules treat each window as a whole
        history, which spares its newest versions. The next window therefore includes them again.
        """
        total, skip = LifecycleCounts(), 0
        while True:
            counts, more = await self._prune_window(account, bucket, key, skip, now_us)
            total += counts
            if not more:
                return total
            skip += max(0, PRUNE_VERSIONS_MAX - counts.versions)

    async def _prune_window(
        self, account: str, bucket: str, key: str, skip: int, now_us: int
    ) -> tuple[LifecycleCounts, bool]:
        """Process the window after the `skip` oldest versions. Also return whether more follow."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        where = ObjectName(account, bucket, key)
        limit = PRUNE_VERSIONS_MAX + lifecycle.exempt_count(rules)
        window: list[ObjectRecord] = []

        def choose(versions: Sequence[ObjectRecord]) -> Sequence[ObjectRecord]:
            window[:] = versions
            expired = lifecycle.expired_versions(rules, key, versions, now_us, self._day_us)
            return [version for version in expired if not awaits_copy(attributes, key, version)]

        try:
            attributes = await self._store.container_attributes(account, bucket)
            pruned = await self._store.prune_versions(where, choose, skip=skip, limit=limit)
        except (NotFound, Conflict):
            return LifecycleCounts(), False
        except RingstackError as error:
            self._record_failure(bucket, key, error)
            return LifecycleCounts(), False
        ids = {version.version_id for version in pruned}
        count = 0
        for version, name in lifecycle.due_transitions(rules, key, window, now_us, self._day_us):
            if version.version_id in ids:
                continue
            before = storage_class.class_of(version.attributes)

            def target_class(record: ObjectRecord, name: str = name, before: str = before) -> str:
                return name if storage_class.class_of(record.attributes) == before else ""

            await self._throttle(version.body_size)
            count += await self._move_to_class(where, name, target_class, version.version_id)
        return LifecycleCounts(versions=len(pruned), moved=count), len(window) == limit

    def _record_failure(self, bucket: str, key: str, error: RingstackError) -> bool:
        """Log a failure and schedule a retry, without blocking other objects."""
        log.warning(
            "expiration or transition of %s/%s failed and will be retried: %s",
            bucket,
            key,
            error.message,
        )
        self._needs_retry = True
        return False

    def _is_abandoned(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Return True if an upload is old enough to be aborted."""
        key, _ = upload.split_name(row.name)
        if row.summary is None:
            return False
        deadlines = (
            rule.abort_us(row.summary.modified_us, self._day_us)
            for rule in rules
            if key.startswith(rule.prefix)
        )
        return any(end_us is not None and end_us <= now_us for end_us in deadlines)

    async def _abort(self, account: str, bucket: str, row: ObjectRow, now_us: int) -> bool:
        """Abort a multipart upload if a rule still requires it, and return True if aborted."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        if not self._is_abandoned(row, rules, now_us):
            return False
        key, upload_id = upload.split_name(row.name)
        no_signature = cast("Verified", None)  # No body is read, so no signature is needed.
        call = Call(
            self._store,
            self._env,
            Target(bucket, key),
            identity=Identity("lifecycle", account),
            verified=no_signature,
            quotas=self._quotas,
        )
        call.query = {"uploadId": upload_id}
        try:
            await abort_upload(call)
        except (S3Error, NotFound):
            return False
        except RingstackError as error:
            return self._record_failure(bucket, key, error)
        return True
