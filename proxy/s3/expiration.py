"""Carries out lifecycle rules: deletes objects whose time has come or moves them, and gives up uploads that nobody finished.

Each bucket with rules is noted in a reserved account, so nobody has to look at all buckets; the note is written before the rules and
removed after them. It also says how far a pass has come and when that began: whoever goes on after a crash begins there, and a pass of an earlier
day is followed by today's. What an object is deleted or moved for is decided on its record and by the bucket's rules at that very moment.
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

from core.env import Env
from core.errors import Conflict, NotFound, PreconditionFailed, RingstackError
from proxy.caller import Identity
from proxy.quota import Quotas
from proxy.s3 import lifecycle, storage_class, upload
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.lifecycle import DAY_US, SECOND_US, Rule
from proxy.s3.multipart import abort_upload
from proxy.s3.route import Target
from proxy.s3.sigv4 import Verified
from proxy.s3.storage_class import Policies
from store.concurrent import each
from store.contract import Store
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
from store.versions import ATTRIBUTE

log = logging.getLogger("ringstack.lifecycle")

ACCOUNT, ROOM = ".lifecycle", "buckets"
# Of a note: when its last whole pass began, where the present one is, and when that began.
DONE, PLACE, BEGUN = "s3:done-us", "s3:place", "s3:begun-us"
YOUNG_US = 3600 * SECOND_US  # the rules that such a note is for may still be on their way
VERSIONS = "versions"  # gone through after the objects
PAGE = 1000
AT_ONCE = 8
MOVES_AT_ONCE = 2  # each holds several stripes
LOOK_S = 600.0


class Counts(NamedTuple):
    """What a pass has done."""

    objects: int = 0
    uploads: int = 0
    versions: int = 0
    moved: int = 0  # objects and versions that have another storage class now

    def __add__(self, other: object) -> Counts:
        """Both together."""
        assert isinstance(other, Counts)
        return Counts(*(mine + more for mine, more in zip(self, other, strict=True)))


def _note(account: str, bucket: str) -> ObjectName:
    return ObjectName(ACCOUNT, ROOM, f"{account}/{bucket}")


async def note(env: Env, store: Store, account: str, bucket: str) -> None:
    """Remember that a bucket is to have rules, which are new: its next pass begins soon."""
    draft = Draft("application/x-ringstack-lifecycle", {}, etag=env.random_bytes(16).hex())
    try:
        await store.put_bytes(_note(account, bucket), b"", draft)
    except NotFound:
        await store.create_container(ACCOUNT, ROOM, policy=None, change={})
        await store.put_bytes(_note(account, bucket), b"", draft)


async def _at_once(byte_count: int) -> None:
    del byte_count


class Expiration:
    """The work on one store. `day_us`: how long a day of a rule is; tests have shorter ones.

    `classes`: which have a storage policy of their own; `take` waits until so many bytes may be written anew beside clients.
    """

    def __init__(
        self,
        env: Env,
        store: Store,
        *,
        day_us: int = DAY_US,
        classes: Policies = MappingProxyType({}),
        take: Callable[[int], Awaitable[None]] = _at_once,
    ) -> None:
        self._env = env
        self._store = store
        self._quotas = Quotas(store)
        self._day_us = day_us
        self._classes = classes
        self._take = take
        self.done = Counts()
        self._missed = False  # something of this bucket that failed has to be tried again

    async def run_for_ever(
        self, is_ours: Callable[[], bool], now_us: Callable[[], Awaitable[int]]
    ) -> None:
        """Look now and then, while it is this process's turn. `now_us` is a clock that is never ahead."""
        pause_s = min(LOOK_S, self._day_us / SECOND_US / 2)
        while True:
            await asyncio.sleep(pause_s * (0.75 + 0.5 * self._env.random()))
            if not is_ours():
                continue
            try:
                counts = await self.one_pass(await now_us())
            except RingstackError as error:
                log.warning("lifecycle rules will be carried out later: %s", error.message)
                continue
            except Exception:  # nobody would begin it again
                log.exception("lifecycle rules will be carried out later")
                continue
            if any(counts):
                log.info(
                    "%d objects expired, %d uploads were given up, %d old versions removed, "
                    "%d objects and versions moved",
                    *counts,
                )

    async def one_pass(self, now_us: int) -> Counts:
        """Every bucket whose last pass was not today. Raises Unavailable."""
        counts, marker = Counts(), ""
        while True:
            try:
                page = await self._store.list_objects(
                    ACCOUNT, ROOM, ListQuery(marker=marker, limit=PAGE)
                )
            except NotFound:  # no bucket has ever had rules
                return counts
            for row in page.rows:
                account, _, bucket = row.name.partition("/")
                try:
                    counts += await self._see_to(account, bucket, now_us)
                except Exception:  # the other buckets have their turn all the same
                    log.exception("the rules of %s will be carried out later", row.name)
            if not page.truncated or not page.rows:
                return counts
            marker = page.rows[-1].name

    async def _see_to(self, account: str, bucket: str, now_us: int) -> Counts:
        where = _note(account, bucket)
        try:
            found = (await self._store.get_object(where)).record
        except NotFound:
            return Counts()
        held, mark = found.attributes, found.etag
        if now_us // self._day_us == int(held.get(DONE, "0")) // self._day_us:
            return Counts()
        self._missed = False
        counts, place = Counts(), held.get(PLACE, "")
        begun = held.get(BEGUN, "0") if place else str(now_us)
        for space in (OBJECTS, VERSIONS, UPLOADS):
            while True:
                rules = await self._rules(account, bucket)
                if not rules:
                    await self._forget(account, bucket, now_us)
                    return counts
                page, more = await self._page(account, bucket, space, place, rules)
                counts += await self._end(account, bucket, space, page, rules, now_us)
                if self._missed:
                    begun = "0"  # so another pass follows
                if not more:
                    break
                place = page[-1].name
                if space == OBJECTS:  # the others begin anew
                    await self._remember(where, mark, {PLACE: place, BEGUN: begun})
            place = ""
        await self._remember(where, mark, {PLACE: "", DONE: begun})
        return counts

    async def _rules(self, account: str, bucket: str) -> tuple[Rule, ...]:
        """Those that hold now; none when the bucket has gone."""
        try:
            record = await self._store.get_container(account, bucket)
        except NotFound:
            return ()
        return lifecycle.rules_of(record.attributes)

    async def _forget(self, account: str, bucket: str, now_us: int) -> None:
        """The bucket has no rules any more, unless somebody gives it some just now."""

        def check(record: ObjectRecord | None) -> None:
            if record is not None and record.modified_us + YOUNG_US > now_us:
                raise PreconditionFailed("NoteIsYoung", "its rules may be on their way")

        with contextlib.suppress(NotFound, PreconditionFailed):
            await self._store.delete_object(_note(account, bucket), check=check)
            if await self._rules(account, bucket):
                await note(self._env, self._store, account, bucket)

    async def _remember(self, where: ObjectName, mark: str, change: dict[str, str]) -> None:
        """Change a note, unless it is another one by now: new rules begin at the first object."""

        def noted(record: ObjectRecord) -> Draft:
            if record.etag != mark:
                raise PreconditionFailed("NewNote", "the rules have changed")
            return Draft(record.content_type, record.attributes | change, etag=record.etag)

        with contextlib.suppress(NotFound, PreconditionFailed):
            await self._store.update_object(where, noted)

    async def _page(
        self, account: str, bucket: str, space: str, marker: str, rules: Sequence[Rule]
    ) -> tuple[list[ObjectRow], bool]:
        """The next names that any rule may be about, and whether others follow."""
        wanted = [rule.prefix for rule in rules if rule.enabled]
        if not wanted:
            return [], False
        prefix = commonprefix(wanted)  # noqa: RUF071 -- of characters, as those of keys are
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
        """Each name that has an older version or a marker, once."""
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
            names[last] = ObjectRow(last, None)  # where to go on
        return list(names.values()), page.truncated and bool(page.rows)

    async def _end(
        self,
        account: str,
        bucket: str,
        space: str,
        page: Sequence[ObjectRow],
        rules: Sequence[Rule],
        now_us: int,
    ) -> Counts:
        enabled = [rule for rule in rules if rule.enabled]
        if space == UPLOADS:
            left = [row for row in page if self._is_left(row, enabled, now_us)]
            ended = await each(
                left, lambda row: self._abort(account, bucket, row, now_us), at_once=AT_ONCE
            )
            found = Counts(uploads=sum(ended))
        elif space == VERSIONS:
            pruned = await each(
                [row.name for row in page],
                lambda name: self._prune(account, bucket, name, now_us),
                at_once=AT_ONCE,
            )
            found = sum(pruned, Counts())
        else:
            due = [row.name for row in page if self._is_due(row, enabled, now_us)]
            ended = await each(
                due,
                lambda name: self._delete(account, bucket, name, now_us),
                at_once=AT_ONCE,
            )
            gone = {name for name, is_gone in zip(due, ended, strict=True) if is_gone}
            movable = [
                row.name
                for row in page
                if row.name not in gone and self._is_movable(row, enabled, now_us)
            ]
            moved = await each(
                movable,
                lambda name: self._move(account, bucket, name, now_us),
                at_once=MOVES_AT_ONCE,
            )
            found = Counts(objects=sum(ended), moved=sum(moved))
        self.done += found
        return found

    def _is_due(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Whether a listing's row may be of an object that has expired; its tags are not known yet."""
        summary = row.summary
        return summary is not None and any(
            rule.covers(row.name, summary.size)
            and self._has_come(rule, summary.modified_us, now_us)
            for rule in rules
        )

    def _has_come(self, rule: Rule, modified_us: int, now_us: int) -> bool:
        end_us = rule.end_us(modified_us, self._day_us)
        return end_us is not None and end_us <= now_us

    async def _delete(self, account: str, bucket: str, key: str, now_us: int) -> bool:
        """Delete an object if a rule still says so; whether it did."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]

        def check(record: ObjectRecord | None) -> None:
            if record is None or not any(
                rule.fits(key, record) and self._has_come(rule, record.modified_us, now_us)
                for rule in rules
            ):
                raise PreconditionFailed("NotExpired", "no rule is about this object now")

        try:
            await self._store.delete_object(ObjectName(account, bucket, key), check=check)
        except (PreconditionFailed, NotFound, Conflict):
            return False
        except RingstackError as error:
            return self._miss(bucket, key, error)
        return True

    def _is_movable(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Whether a listing's row may be of an object that is to have another class; its tags are not known yet."""
        one = row.summary
        if one is None:
            return False
        wanted = (
            rule.classes_of(one.size, one.modified_us, now_us, self._day_us)
            for rule in rules
            if rule.transitions and rule.covers(row.name, one.size)
        )
        now = one.storage_class or storage_class.STANDARD
        return bool(storage_class.onward(now, chain.from_iterable(wanted)))

    async def _move(self, account: str, bucket: str, key: str, now_us: int) -> bool:
        """Give an object the class that rules have for it now; whether it has another one."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        where = ObjectName(account, bucket, key)

        def wanted(record: ObjectRecord) -> str:
            names = (
                rule.classes_of(record.size, record.modified_us, now_us, self._day_us)
                for rule in rules
                if rule.transitions and rule.fits(key, record)
            )
            now = storage_class.class_of(record.attributes)
            return storage_class.onward(now, chain.from_iterable(names))

        try:
            record = (await self._store.get_object(where)).record
        except NotFound:
            return False
        except RingstackError as error:
            return self._miss(bucket, key, error)
        name = wanted(record)
        if not name:
            return False
        await self._take(record.body_size)
        return await self._put_into(where, name, wanted)

    async def _put_into(
        self,
        where: ObjectName,
        name: str,
        wanted: Callable[[ObjectRecord], str],
        version_id: bytes | None = None,
    ) -> bool:
        """Give an object or version a class, if `wanted` still says so when it has been written anew."""

        def check(record: ObjectRecord | None) -> None:
            if record is None or wanted(record) != name:
                raise PreconditionFailed("NotMoved", "no rule gives this object that class now")

        change = {STORAGE_CLASS: name}
        try:
            await self._store.move_object(
                where, self._classes.get(name, ""), change, check=check, version_id=version_id
            )
        except (PreconditionFailed, NotFound, Conflict):
            return False
        except RingstackError as error:
            return self._miss(where.container, where.name, error)
        return True

    async def _prune(self, account: str, bucket: str, key: str, now_us: int) -> Counts:
        """Remove the versions of an object that rules end now, and move those that they move."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        where = ObjectName(account, bucket, key)
        found: list[ObjectRecord] = []

        def choose(versions: Sequence[ObjectRecord]) -> Sequence[ObjectRecord]:
            found[:] = versions
            return lifecycle.over(rules, key, versions, now_us, self._day_us)

        try:
            gone = await self._store.prune_versions(where, choose)
        except (NotFound, Conflict):
            return Counts()
        except RingstackError as error:
            self._miss(bucket, key, error)
            return Counts()
        ids = {one.version_id for one in gone}
        count = 0
        for one, name in lifecycle.moved(rules, key, found, now_us, self._day_us):
            if one.version_id in ids:
                continue
            before = storage_class.class_of(one.attributes)

            def wanted(record: ObjectRecord, name: str = name, before: str = before) -> str:
                return name if storage_class.class_of(record.attributes) == before else ""

            await self._take(one.body_size)
            count += await self._put_into(where, name, wanted, one.version_id)
        return Counts(versions=len(gone), moved=count)

    def _miss(self, bucket: str, key: str, error: RingstackError) -> bool:
        """What fails keeps nothing else from its end."""
        log.warning("%s/%s will expire or move later: %s", bucket, key, error.message)
        self._missed = True
        return False

    def _is_left(self, row: ObjectRow, rules: Sequence[Rule], now_us: int) -> bool:
        """Whether an upload has waited long enough."""
        key, _ = upload.split_name(row.name)
        if row.summary is None:
            return False
        ends = (
            rule.abort_us(row.summary.modified_us, self._day_us)
            for rule in rules
            if key.startswith(rule.prefix)
        )
        return any(end_us is not None and end_us <= now_us for end_us in ends)

    async def _abort(self, account: str, bucket: str, row: ObjectRow, now_us: int) -> bool:
        """Give an upload up, as its owner would, if a rule still says so; whether it did."""
        rules = [rule for rule in await self._rules(account, bucket) if rule.enabled]
        if not self._is_left(row, rules, now_us):
            return False
        key, upload_id = upload.split_name(row.name)
        nobody = cast("Verified", None)  # no body is read, so no signature is needed
        call = Call(
            self._store,
            self._env,
            Target(bucket, key),
            identity=Identity("lifecycle", account),
            verified=nobody,
            quotas=self._quotas,
        )
        call.query = {"uploadId": upload_id}
        try:
            await abort_upload(call)
        except (S3Error, NotFound):
            return False
        except RingstackError as error:
            return self._miss(bucket, key, error)
        return True
