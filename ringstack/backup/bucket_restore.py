"""The restore of a bucket or a prefix into a running cloud. No existing object is replaced."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping

from msgspec.structs import replace

from core.aws.policy import ATTRIBUTE as POLICY_ATTRIBUTE
from core.errors import Conflict, Corrupt, NotFound, Refused
from core.installation import Installation
from core.limits import OBJECT_NAME_BYTES_MAX
from objectd import wire
from proxy.access import acl, container_acl, ownership, public_access_block
from proxy.bucket_directory import BucketDirectory
from proxy.encryption import bucket_default
from proxy.encryption.key_wrapper import KeyWrapper
from proxy.s3 import lifecycle
from proxy.s3.operations.bucket import check_name
from proxy.s3.protocol.errors import S3Error
from ringstack.backup.stored_backup import StoredBackup
from store import names, object_lock
from store.backup.create import Job
from store.backup.format import Record
from store.backup.packs import Progress
from store.backup.reader import ORDERED_BYTES, object_of, printable
from store.blob.blobs import NO_OWNER
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.concurrent import run_concurrently
from store.container import container_pins
from store.history import versions
from store.master_keys import FileMasterKeys, StoredKeys
from store.objects.body import BodyWriter
from store.objects.whole_history import HistoryMutation
from store.record import (
    VERSIONS,
    ContainerRecord,
    Entry,
    ListQuery,
    ObjectName,
    ObjectRecord,
    PageRef,
)
from store.shards import ShardLimits, shards_of

# A copy gets no setting that grants access, deletes objects or sends events.
HARMLESS_SETTINGS = (
    *(versions.ATTRIBUTE, versions.TAGS, object_lock.BUCKET, bucket_default.ATTRIBUTE),
    *(ownership.ATTRIBUTE, public_access_block.ATTRIBUTE),
)
CONCURRENCY = 6


class BucketRestore:
    """One restore. The `name` of `source` and of `destination` is a key prefix.

    With `all_settings`, the bucket's policy, rules and ACLs are restored too.
    """

    def __init__(
        self,
        installation: Installation,
        cluster: Cluster,
        backup: StoredBackup,
        source: ObjectName,
        destination: ObjectName,
        *,
        all_settings: bool,
    ) -> None:
        self._cluster, self._env = cluster, cluster.env
        self._backup, self._reader = backup, backup.reader
        self._source, self._destination = source, destination
        self._all_settings = all_settings
        limits = ShardLimits(rows=installation.config().shard_rows)
        self._store = ClusterStore(cluster, shard_limits=limits)
        masters = FileMasterKeys(installation.object_keys)
        self._keys = KeyWrapper(self._env, masters, StoredKeys(self._store, self._env, masters))
        self._settings: Mapping[str, str] = {}  # Those of the destination.
        self.restored_count = self.skipped_count = 0

    async def run(self, progress: Progress, *, skip_existing: bool) -> None:
        """Restore the keys, and report each one that fails as damaged.

        Raises:
            NotFound: The backup lacks the bucket.
            Conflict: The destination has objects, and `skip_existing` is not set.
        """
        bucket = await self._reader.container(*self._source[:2])
        prefix = self._source.name.encode()

        async def jobs() -> AsyncIterator[Job]:
            for shard in shards_of(bucket):
                for range_id, key in self._reader.manifest.unreadable:
                    if range_id == shard.range_id and key.startswith(prefix[:ORDERED_BYTES]):
                        self._backup.on_gap(range_id, key)
                async for record in self._reader.records(
                    shard.range_id, prefix, self._backup.on_damage
                ):
                    progress(f"restored {self.restored_count:,} keys")
                    yield self._try_key(bucket, shard.range_id, record)

        if prefix and not await self._has_prefix(bucket, prefix):
            raise NotFound("NotInBackup", f"no key in the backup starts with {self._source.name}")
        container_pins.begin()  # A later bucket of the same name must not receive the objects.
        await self._prepare(bucket)
        if not skip_existing and await self._first_key(self._destination.name) is not None:
            text = "the destination has objects: choose a new name, or pass --skip-existing"
            raise Conflict("DestinationExists", text)
        await run_concurrently(jobs(), CONCURRENCY)

    async def _has_prefix(self, bucket: ContainerRecord, prefix: bytes) -> bool:
        with contextlib.suppress(Corrupt):  # The restore itself reports the damage.
            for shard in shards_of(bucket):
                async for _ in self._reader.records(shard.range_id, prefix):
                    return True
            return False
        return True

    async def _prepare(self, bucket: ContainerRecord) -> None:
        account, name = self._destination[:2]
        try:
            self._settings = await self._store.container_attributes(account, name)
        except NotFound:
            self._settings = {
                key: value
                for key, value in bucket.attributes.items()
                if self._all_settings or key in HARMLESS_SETTINGS
            }
            if name != self._source.container:
                try:
                    check_name(name)
                except S3Error:
                    raise Refused("BadName", f"{name} is not a valid bucket name") from None
            policy = self._cluster.policies[bucket.policy].name
            await self._store.create_container(
                account, name, policy=policy, change=self._settings, only_new=True
            )
        else:
            self._check_existing(name)
        if not await BucketDirectory(self._env, self._store).claim(name, account):
            self._backup.report(f"another project has the name {name}: use PROJECT_ID:{name}")
        if versions.ATTRIBUTE in bucket.attributes.keys() - self._settings.keys():
            self._backup.report(f"{name} has no versioning, so only current versions are restored")
        if object_lock.BUCKET in bucket.attributes.keys() - self._settings.keys():
            self._backup.report(f"{name} has no object lock, so the objects are not locked")

    def _check_existing(self, name: str) -> None:
        """Raise Conflict if an existing bucket could expose the objects, and report its rules."""
        settings, old, new = self._settings, self._source, self._destination
        has_other_readers = settings.get(container_acl.READ) and old[:2] != new[:2]
        if has_other_readers or (POLICY_ATTRIBUTE in settings and old != new):
            text = f"the policy or ACL of {name} could expose the objects under their new names"
            raise Conflict("DestinationShared", f"{text}: restore them to a new bucket")
        if self._all_settings:
            self._backup.report(f"{name} exists, so its own settings are kept")
        if lifecycle.ATTRIBUTE in settings:
            self._backup.report(f"the lifecycle rules of {name} may delete old objects again")
        if settings.keys() & {bucket_default.ATTRIBUTE, object_lock.BUCKET}:
            self._backup.report(f"the default encryption and retention of {name} are not applied")

    async def _first_key(self, prefix: str) -> str | None:
        page = await self._store.list_versions(*self._destination[:2], ListQuery(prefix, limit=1))
        return page.rows[0].name if page.rows else None

    async def _try_key(self, bucket: ContainerRecord, range_id: bytes, stored: Record) -> None:
        old = self._source._replace(name=stored.name.decode())
        key = self._destination.name + old.name.removeprefix(self._source.name)
        try:
            names.check_names(*self._destination[:2], key)
            if len(key.encode()) > OBJECT_NAME_BYTES_MAX:
                raise Refused("NameTooLong", "the new name is too long")
            if await self._first_key(key) == key:
                self.skipped_count += 1
            else:
                await self._restore_key(
                    bucket, range_id, stored, self._destination._replace(name=key)
                )
        except (Corrupt, Refused) as error:
            self._backup.on_damage(range_id, f"{printable(stored.name)}: {error.message}")

    async def _restore_key(
        self, bucket: ContainerRecord, range_id: bytes, stored: Record, new: ObjectName
    ) -> None:
        old = self._source._replace(name=stored.name.decode())
        entries = versions.history(newest := object_of(stored))
        if newest is not None and versions.ATTRIBUTE not in self._settings:
            entries = [] if newest.is_marker else [replace(newest, versions=None)]
        history, inline, stamp = list[ObjectRecord](), b"", wire.NOTHING_NEW
        async for version in self._versions(bucket, entries):
            try:
                copy, version_stamp = await self._copy_version(version, old, new)
                if version.body_size and not version.manifest:
                    inline = await self._reader.inline(stored)
            except Corrupt:  # The other versions are still worth restoring.
                label = version.version_id.hex() or "null"
                self._backup.on_damage(range_id, f"{printable(stored.name)} (version {label})")
                continue
            history.append(copy)
            stamp = min(stamp, version_stamp)
        if history:
            await self._store.records.supersede(
                new, HistoryMutation(self._env, history, inline, stamp)
            )
            self.restored_count += 1

    async def _versions(
        self, bucket: ContainerRecord, entries: list[Entry]
    ) -> AsyncIterator[ObjectRecord]:
        """Yield complete versions, with the contents of their pages and overflow records."""
        for entry in entries:
            if isinstance(entry, PageRef):
                page, _ = await self._reader.object(bucket, entry.id.hex(), VERSIONS)
                async for version in self._versions(bucket, names.older_entries(page)):
                    if entry.below_null is None or version.versions is None:
                        yield version
                    else:
                        yield replace(
                            version, versions=replace(version.versions, below_null=entry.below_null)
                        )
            elif entry.versions is not None and entry.overflow:
                overflow, _ = await self._reader.object(bucket, entry.overflow, VERSIONS)
                merged = versions.merge_overflow(entry, overflow)
                yield replace(merged, versions=replace(entry.versions, overflow=""))
            else:
                yield entry

    async def _copy_version(
        self, version: ObjectRecord, old: ObjectName, new: ObjectName
    ) -> tuple[ObjectRecord, int]:
        """Write a version's body to new blobs. Return its record, and the stamp of those blobs."""
        omitted = () if self._all_settings else (acl.ATTRIBUTE, ownership.OWNER_ATTRIBUTE)
        has_lock = object_lock.BUCKET in self._settings
        attributes = {
            key: value
            for key, value in (await self._keys.renamed(version.attributes, old, new)).items()
            if key not in omitted and (has_lock or not key.startswith("lock:"))
        }
        expires_s = 0 if version.expired(self._env.wall_us()) else version.expires_s
        location = new[:2] if expires_s else None
        copy = replace(version, attributes=attributes, expires_s=expires_s, expires_in=location)
        if not version.manifest:
            return copy, wire.NOTHING_NEW
        policy = self._cluster.policies[version.manifest[0].policy]
        source = self._reader.body(version.manifest, 0, version.body_size)
        writer = BodyWriter(self._env, self._store.blobs, policy, NO_OWNER)
        body = await writer.write(source, hashed=False, inline_bytes_max=0)
        return replace(copy, manifest=body.manifest, shared=False, borrowed=False), body.stamp
