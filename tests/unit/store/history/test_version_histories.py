"""Randomized comparison of two versioned objects with a list-based model.

They are compared after every step, and no data may remain at the end.
"""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field

import pytest

from core.errors import NotFound
from store.cluster_store import ClusterStore
from store.names import PART_CHECK_S
from store.record import VERSIONS, Draft, ListQuery, ObjectRecord
from store.repair.throttle import Throttle
from store.sweep.orphans import OrphanSweep
from tests.unit.store.cloud import A, C, Cloud, now_s, object_name, on_cloud, pieces
from tests.unit.store.store_operations import expire

KEYS = ("a", "b")
WRITES = ("put",) * 6 + ("copy",) * 4 + ("compose",) * 2
CHANGES = ("delete",) * 2 + ("remove",) * 4 + ("update",) * 3 + ("prune", "switch", "wait", "sweep")
TTL_S = 10


@dataclass(eq=False)
class Version:
    """Expected version. `version_id` is None for a marker whose ID is not known yet."""

    version_id: bytes | None
    body: bytes = b""
    attributes: dict[str, str] = field(default_factory=dict)
    expires_s: int = 0
    is_marker: bool = False


class History:
    """Store under test with its expected versions per object, newest first."""

    def __init__(self, cloud: Cloud, seed: int) -> None:
        self.cloud = cloud
        self.rng = random.Random(seed)
        self.kept: dict[str, list[Version]] = {key: [] for key in KEYS}
        self.state = ""
        self.count = 0

    @property
    def store(self) -> ClusterStore:
        return self.cloud.store_of(self.rng.randrange(2))

    async def step(self) -> None:
        """Perform one random operation and compare the store with the model."""
        key = self.rng.choice(KEYS)
        await getattr(self, self.rng.choice(WRITES + CHANGES))(key)
        for _ in range(2):  # A version that becomes current again may have expired too.
            await expire(self.cloud)
            self.end_expired()
        await self.compare()

    def add(self, key: str, new: Version) -> None:
        older = self.kept[key] if self.state else []
        if not new.version_id:
            older = [version for version in older if version.version_id]
        self.kept[key] = [new, *older] if self.state or not new.is_marker else []

    def end_expired(self) -> None:
        for versions in self.kept.values():
            while versions and versions[0].expires_s and versions[0].expires_s <= now_s(self.cloud):
                if versions[0].version_id:
                    versions[0].expires_s = 0
                    versions.insert(0, Version(None, is_marker=True))
                elif len(versions) > 1:
                    versions[0] = Version(b"", is_marker=True)
                else:
                    versions.clear()

    def attributes(self) -> dict[str, str]:
        """Return random attributes, sometimes long enough to be stored separately."""
        length = self.rng.choice([3, 300, 900])
        return {f"meta:{number}": "v" * length for number in range(self.rng.choice([0, 3, 9]))}

    def some(self, key: str) -> Version | None:
        candidates = [version for version in self.kept[key] if not version.is_marker]
        return self.rng.choice(candidates) if candidates else None

    # -- Steps ------------------------------------------------------------------------------------

    async def put(self, key: str) -> None:
        self.count += 1
        body = b"%d," % self.count * self.rng.choice([0, 1, 3000, 8000])
        expires_s = self.rng.choice([0, 0, 0, now_s(self.cloud) + TTL_S])
        draft = Draft("", self.attributes(), expires_s)
        stored = await self.store.put_object(object_name(key), pieces(body), lambda _: draft)
        self.add(key, Version(stored.record.version_id, body, draft.attributes, expires_s))

    async def copy(self, key: str) -> None:
        version, destination = self.some(key), self.rng.choice(KEYS)
        if version is not None:
            source = await self.store.get_object(object_name(key), version_id=version.version_id)
            draft = Draft("", self.attributes())
            stored = await self.store.copy_object(source, object_name(destination), draft)
            self.add(destination, Version(stored.record.version_id, version.body, draft.attributes))

    async def compose(self, key: str) -> None:
        version, destination = self.some(key), self.rng.choice(KEYS)
        if version is not None:
            source = await self.store.get_object(object_name(key), version_id=version.version_id)
            cut = self.rng.randrange(len(version.body) + 1)
            parts = [(source, cut, len(version.body) - cut), (source, 0, cut)]
            draft = Draft("", self.attributes(), etag="e")
            stored = await self.store.compose_object(object_name(destination), parts, draft)
            body = version.body[cut:] + version.body[:cut]
            self.add(destination, Version(stored.record.version_id, body, draft.attributes))

    async def delete(self, key: str) -> None:
        try:
            marker = await self.store.delete_object(object_name(key))
        except NotFound:
            assert not self.state
            assert not self.kept[key]
        else:
            self.add(key, Version(b"" if marker is None else marker.version_id, is_marker=True))

    async def remove(self, key: str) -> None:
        if self.kept[key]:
            version = self.rng.choice(self.kept[key])
            await self.store.delete_version(object_name(key), version.version_id or b"")
            self.kept[key].remove(version)

    async def update(self, key: str) -> None:
        version = self.some(key)
        if version is not None:
            new = self.attributes()

            def change(record: ObjectRecord) -> Draft:
                return Draft("", new, record.expires_s, etag=record.etag, parts=record.parts)

            await self.store.update_object(object_name(key), change, version_id=version.version_id)
            version.attributes = new

    async def prune(self, key: str) -> None:
        chosen = [version for version in self.kept[key] if self.rng.random() < 0.5]
        ids = {version.version_id for version in chosen}
        await self.store.prune_versions(
            object_name(key),
            lambda candidates: [
                candidate for candidate in candidates if candidate.version_id in ids
            ],
        )
        if len(chosen) < len(self.kept[key]):
            chosen = [version for version in chosen if version is not self.kept[key][0]]
        self.kept[key] = [version for version in self.kept[key] if version not in chosen]

    async def switch(self, key: str) -> None:
        del key
        self.state = self.rng.choice(["enabled", "enabled", "suspended"])
        await self.store.update_container(A, C, {"versioning": self.state})

    async def wait(self, key: str) -> None:
        del key
        await asyncio.sleep(self.rng.choice([TTL_S + 1, 100]))

    async def sweep(self, key: str = "") -> None:
        del key
        links = self.cloud.cluster.proxies[0]._links
        assert links is not None
        for _ in range(3):
            await OrphanSweep(links, Throttle(1e12)).run_pass()

    # -- Checks -----------------------------------------------------------------------------------

    async def compare(self) -> None:
        for key, versions in self.kept.items():
            page = await self.store.list_versions(A, C, ListQuery(prefix=key))
            rows = [row.summary for row in page.rows if row.summary is not None]
            for row, version in zip(rows, versions, strict=True):
                version.version_id = (
                    row.version_id if version.version_id is None else version.version_id
                )
                assert (row.version_id, row.marker) == (version.version_id, version.is_marker)
                if not version.is_marker:
                    stored = await self.store.get_object(
                        object_name(key), version_id=version.version_id
                    )
                    body = b"".join([bytes(piece) async for piece in self.cloud.store.read(stored)])
                    assert (body, stored.record.attributes) == (version.body, version.attributes)
        listed = await self.store.list_objects(A, C, ListQuery())
        visible_keys = [
            key for key, versions in self.kept.items() if versions and not versions[0].is_marker
        ]
        assert [row.name for row in listed.rows] == visible_keys
        info = await self.store.count_container(A, C)
        size = sum(len(version.body) for versions in self.kept.values() for version in versions)
        assert (info.object_count, info.bytes_used) == (len(visible_keys), size)

    async def end(self) -> None:
        """Delete all versions concurrently and check that no record or blob remains."""
        for key, versions in self.kept.items():
            ids = [version.version_id or b"" for version in versions]
            await asyncio.gather(
                *(self.store.delete_version(object_name(key), version_id) for version_id in ids)
            )
            versions.clear()
        await self.compare()
        # Clean up the records that concurrent deletes left to each other.
        await expire(self.cloud, 2 * PART_CHECK_S)
        await asyncio.sleep(100)
        assert not (await self.store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows
        await self.sweep()
        assert not sum(node.device().blob_count for node in self.cloud.cluster.nodes)


@pytest.mark.parametrize(
    ("seed", "paged"),
    [
        *((seed, False) for seed in range(4)),
        *((seed, True) for seed in range(2)),
        *(pytest.param(seed, True, marks=pytest.mark.long) for seed in range(2, 20)),
    ],
)
def test_random_history_matches_the_version_model(seed: int, *, paged: bool) -> None:
    """The steps include suspended versioning, expiry, copies, pruning and the sweep."""

    async def scenario(cloud: Cloud) -> None:
        if seed % 2:  # Store every older version separately.
            for number in range(2):
                cloud.store_of(number).records._long_version_bytes = 0
        history = History(cloud, seed)
        if paged:
            for number in range(2):
                cloud.store_of(number).pages.page_entries = 2
            await history.put(KEYS[0])  # The null version ends up in a page.
            history.state = "enabled"
            await cloud.store.update_container(A, C, {"versioning": history.state})
            for _ in range(6):
                await history.put(KEYS[0])
        for _ in range(30):
            await history.step()
        await history.end()

    on_cloud(scenario)
