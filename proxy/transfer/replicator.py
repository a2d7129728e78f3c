"""The consumer of the change record that replicates buckets.

The HTTP client is imported at the first delivery, because it would add 8 MB to every proxy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from functools import partial
from types import MappingProxyType
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec.structs import replace

from core.auth.issuer import Issuer
from core.auth.key_wrap import SALT_BYTES
from core.aws.accounts import Accounts
from core.aws.s3_signature import Account
from core.env import Env
from core.errors import NotFound, RingstackError, Unavailable
from core.http.ssrf import Network
from core.observability import metric_catalog
from core.observability.metric_catalog import Sample
from core.observability.request_scope import RequestScope
from core.outside_effects import OutsideEffects
from proxy.encryption.store import EncryptedStore
from proxy.quota import Quotas
from proxy.replication import rules, targets
from proxy.replication.key_sync import KeySync, Writer
from proxy.replication.rules import Destination
from proxy.s3.storage_class import PolicyByClass
from store.changes.backlog import REPLICATION, SCAN, Address, Change
from store.changes.delivery import Requeued
from store.changes.recorder import ChangeRecorder
from store.concurrent import map_concurrently
from store.container import container_pins
from store.master_keys import MasterKeys
from store.record import ListQuery, ObjectName

log = logging.getLogger("ringstack.replication")

KEY_CONCURRENCY = 8  # For one backlog.
ACCOUNT_CONCURRENCY = 32  # Keys of one account in one process, which bounds their buffers.
SCAN_ROWS, SCAN_BACKLOG_MAX = 500, 1000
PROBE_TIMEOUT_S = 20.0
PROBE_AGE_US = 30_000_000  # Older changes suggest an outage, in which reading them is futile.


class Settings(NamedTuple):
    """The private networks that targets may use, the storage classes, and the restore guard."""

    allow: tuple[Network, ...] = ()
    classes: PolicyByClass = MappingProxyType({})
    effects: OutsideEffects = OutsideEffects()


class Replicator:
    """One proxy's part of replication. The constructor subscribes it to `changes`."""

    def __init__(
        self,
        env: Env,
        store: EncryptedStore,
        changes: ChangeRecorder,
        masters: MasterKeys,
        accounts: Accounts,
        settings: Settings,
    ) -> None:
        self._env, self._store, self.changes = env, store.with_opaque_tags(), changes
        self._masters, self._accounts, self._settings = masters, accounts, settings
        self._quotas = Quotas(store)
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self.failed = 0
        changes.selectors[rules.ATTRIBUTE], changes.labeller = rules.select, rules.label
        changes.receivers[REPLICATION] = changes.receivers[SCAN] = self

    async def put_target(
        self, account: str, name: str, request: targets.TargetRequest, issuer: Issuer
    ) -> str:
        from proxy.transfer.client import Endpoint, RemoteBucket, S3Client

        credentials = Account(request.access_key, request.secret_key, request.region)
        endpoint = Endpoint(request.url, credentials, request.ca, self._settings.allow)
        try:
            async with contextlib.aclosing(S3Client(self._env, endpoint)) as client:
                bucket = RemoteBucket(client, request.bucket)
                reply = await asyncio.wait_for(bucket.probe(), PROBE_TIMEOUT_S)
        except RingstackError as error:
            return error.message
        except TimeoutError:
            return "the server does not respond"
        if b"ListBucketResult" not in reply.body:
            return "the server is not an S3 service"
        request = replace(request, region=bucket.account.region)
        salt = self._env.random_bytes(SALT_BYTES)
        # The request IDs of Ringstack, Ceph and Swift start with `tx`.
        request_id, server = reply.headers.get("x-amz-request-id", ""), reply.headers.get("server")
        keeps_paths = request_id.startswith("tx") or server == "AmazonS3"
        sealed = targets.seal(
            request, account, issuer, self._masters.current(), salt, keeps_paths=keeps_paths
        )
        await self._store.update_account(account, {targets.PREFIX + name: sealed})
        return ""

    async def deliver(self, address: Address, changes: Sequence[Change]) -> None:
        """Replicate the keys of some changes, or continue a scan. Raise only Unavailable."""
        container_pins.begin()
        try:
            bucket = await self._store.get_container(address.account, address.container)
        except NotFound:
            return
        try:
            with RequestScope({}):  # A write's request may have started this task.
                for destination in rules.configuration_of(bucket.attributes).destinations:
                    if destination.label == address.destination and destination.rules:
                        work = self._scan if address.consumer == SCAN else self._replicate
                        await work(address, destination, changes)
        except Requeued:
            raise
        except RingstackError as error:  # NotFound and Forbidden would drop the changes.
            raise Unavailable(error.code, error.message) from None

    async def _replicate(
        self, address: Address, destination: Destination, changes: Sequence[Change]
    ) -> None:
        changed: dict[str, set[bytes]] = defaultdict(set)
        for change in changes:
            changed[change.key].add(change.payload)
        slots = self._slots.setdefault(address.account, asyncio.Semaphore(ACCOUNT_CONCURRENCY))
        errors: dict[str, RingstackError] = {}
        outages: list[RingstackError] = []

        # An error cancels no other upload, because a cancelled one could still arrive later.
        async def work(writer: Writer) -> None:
            while changed and not outages:
                key, version_ids = changed.popitem()
                where = ObjectName(address.account, address.container, key)
                revisit, report = (
                    partial(self._revisit, address, [key]),
                    partial(self._report, where),
                )
                sync = KeySync(self._env, self._store, where, destination, writer, revisit, report)
                try:
                    async with slots:
                        await sync.run(version_ids)
                except RingstackError as error:
                    errors[key] = error
                    try:
                        await writer.probe()
                    except RingstackError as outage:
                        outages.append(outage)

        async with self._writer(address.account, destination) as writer:
            if self._env.wall_us() - changes[0].time_us > PROBE_AGE_US:
                await writer.probe()
            await map_concurrently([writer] * KEY_CONCURRENCY, work, concurrency=KEY_CONCURRENCY)
        if outages:
            raise outages[0]
        if errors:  # These keys must not hold back the others.
            again = {
                (change.key, change.payload): change
                for change in reversed(changes)
                if change.key in errors
            }
            sequence = max(self._env.wall_us(), *(change.sequence + 1 for change in changes))
            await self.changes.append(
                address, [replace(change, sequence=sequence) for change in reversed(again.values())]
            )
            first = next(iter(errors.values()))
            raise Requeued(first.code, first.message)

    @contextlib.asynccontextmanager
    async def _writer(self, account: str, destination: Destination) -> AsyncIterator[Writer]:
        from proxy.transfer.client import Endpoint, RemoteBucket, S3Client
        from proxy.transfer.writers import BucketWriter, TargetWriter

        name = destination.name
        if not destination.is_target:
            yield BucketWriter(
                self._env, self._store, account, name, self._quotas, self._settings.classes
            )
            return
        self._settings.effects.check("replication")
        target = targets.targets_of(await self._store.account_attributes(account)).get(name)
        if target is None:
            raise Unavailable("NoTarget", f"the target {name} was removed: add it again")
        if await self._accounts.issuer_expiry_us(target.issuer) <= self._env.wall_us():
            text = f"the creator of the target {name} has left the project: add the target again"
            raise Unavailable("NoIssuer", text)
        location, credentials = (
            target.location,
            target.credentials(account, self._masters.current()),
        )
        endpoint = Endpoint(location.url, credentials, location.ca, self._settings.allow)
        async with contextlib.aclosing(S3Client(self._env, endpoint)) as client:
            yield TargetWriter(self._store, RemoteBucket(client, location.bucket), target)

    async def _revisit(self, address: Address, keys: Sequence[str]) -> None:
        now_us = self._env.wall_us()
        changes = [Change(key, now_us, now_us, rules.ALL_VERSIONS) for key in keys]
        await self.changes.append(address, changes)

    async def _report(self, where: ObjectName, reason: str) -> None:
        self.failed += 1
        account, bucket, key, _ = where
        log.warning("replication of %r failed: %s", f"{account}/{bucket}/{key}", reason)
        if rules.FAILURE not in await self._store.container_attributes(account, bucket):
            await self._store.update_container(
                account, bucket, {rules.FAILURE: f"{key!r}: {reason}"}
            )

    async def _scan(
        self, address: Address, destination: Destination, changes: Sequence[Change]
    ) -> None:
        """Add a page of keys to the backlog. Each change holds the marker of a scan."""
        keys_address, marker = (
            replace(address, consumer=REPLICATION),
            min(change.key for change in changes),
        )
        # A request absorbs equal requests until it is acknowledged, so it must list nothing itself.
        if all(change.sequence for change in changes):
            backlog = await self.changes.backlogs.status(keys_address)
            if backlog and backlog.count > SCAN_BACKLOG_MAX:
                raise Unavailable("Busy", "the scan waits for earlier changes")
            query = ListQuery(marker=marker, limit=SCAN_ROWS)
            page = await self._store.list_versions(address.account, address.container, query)
            prefixes = tuple(rule.prefix for rule in destination.rules)
            if keys := sorted({row.name for row in page.rows if row.name.startswith(prefixes)}):
                await self._revisit(keys_address, keys)
            if not page.truncated:
                return
            marker = page.rows[-1].name
        now_us = self._env.wall_us()
        await self.changes.append(address, [Change(marker, now_us, now_us, b"")])

    def samples(self, *, with_backlogs: bool) -> list[Sample]:
        """Return this process's failures, and optionally the backlogs of the whole cloud."""
        samples = [metric_catalog.REPLICATION_FAILED.sample(self.failed)]
        if with_backlogs:
            now_us = self._env.wall_us()
            backlogs = [
                status for status in self.changes.statuses if status.address.consumer == REPLICATION
            ]
            oldest_us = min([now_us, *(status.oldest_us for status in backlogs)])
            samples += [
                metric_catalog.REPLICATION_WAITING.sample(sum(status.count for status in backlogs)),
                metric_catalog.REPLICATION_LAG.sample((now_us - oldest_us) / 1e6),
            ]
        return samples
