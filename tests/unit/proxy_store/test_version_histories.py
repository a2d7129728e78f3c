"""Random histories of two objects with versions: after each step the store has what a list of them has, and in the end nothing is left."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field

import pytest

from core.errors import NotFound
from store.cluster_store import ClusterStore
from store.names import PART_LOOK_S
from store.record import VERSIONS, Draft, ListQuery, ObjectRecord
from store.repair.throttle import Throttle
from store.sweep.orphans import Orphans
from tests.unit.proxy_store.cloud import A, C, Cloud, now_s, on_cloud, pieces, where
from tests.unit.proxy_store.test_kept_versions import expire

KEYS = ("a", "b")
WRITES = ("put",) * 6 + ("copy",) * 4 + ("compose",) * 2
CHANGES = ("delete",) * 2 + ("remove",) * 4 + ("update",) * 3 + ("prune", "switch", "wait", "sweep")
LIVES_S = 10


@dataclass(eq=False)
class Version:
    """`version_id`: None for a marker of which the next listing will tell it."""

    version_id: bytes | None
    body: bytes = b""
    attributes: dict[str, str] = field(default_factory=dict)
    expires_s: int = 0
    is_marker: bool = False


class History:
    """A store, and what it should have: all versions of each object, newest first."""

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
        """Do something, and see what came of it."""
        key = self.rng.choice(KEYS)
        await getattr(self, self.rng.choice(WRITES + CHANGES))(key)
        for _ in range(2):  # what comes back may have expired as well
            await expire(self.cloud)
            self.end_expired()
        await self.compare()

    def add(self, key: str, new: Version) -> None:
        kept = self.kept[key] if self.state else []
        if not new.version_id:
            kept = [one for one in kept if one.version_id]
        self.kept[key] = [new, *kept] if self.state or not new.is_marker else []

    def end_expired(self) -> None:
        for kept in self.kept.values():
            while kept and kept[0].expires_s and kept[0].expires_s <= now_s(self.cloud):
                if kept[0].version_id:
                    kept[0].expires_s = 0
                    kept.insert(0, Version(None, is_marker=True))
                elif len(kept) > 1:
                    kept[0] = Version(b"", is_marker=True)
                else:
                    kept.clear()

    def attributes(self) -> dict[str, str]:
        """Sometimes long enough to be put aside."""
        length = self.rng.choice([3, 300, 900])
        return {f"meta:{number}": "v" * length for number in range(self.rng.choice([0, 3, 9]))}

    def some(self, key: str) -> Version | None:
        found = [one for one in self.kept[key] if not one.is_marker]
        return self.rng.choice(found) if found else None

    # -- steps ---------------------------------------------------------------------------------

    async def put(self, key: str) -> None:
        self.count += 1
        body = b"%d," % self.count * self.rng.choice([0, 1, 3000, 8000])
        expires_s = self.rng.choice([0, 0, 0, now_s(self.cloud) + LIVES_S])
        draft = Draft("", self.attributes(), expires_s)
        found = await self.store.put_object(where(key), pieces(body), lambda _: draft)
        self.add(key, Version(found.record.version_id, body, draft.attributes, expires_s))

    async def copy(self, key: str) -> None:
        one, to = self.some(key), self.rng.choice(KEYS)
        if one is not None:
            source = await self.store.get_object(where(key), version_id=one.version_id)
            draft = Draft("", self.attributes())
            found = await self.store.copy_object(source, where(to), draft)
            self.add(to, Version(found.record.version_id, one.body, draft.attributes))

    async def compose(self, key: str) -> None:
        one, to = self.some(key), self.rng.choice(KEYS)
        if one is not None:
            source = await self.store.get_object(where(key), version_id=one.version_id)
            cut = self.rng.randrange(len(one.body) + 1)
            parts = [(source, cut, len(one.body) - cut), (source, 0, cut)]
            draft = Draft("", self.attributes(), etag="e")
            found = await self.store.compose_object(where(to), parts, draft)
            body = one.body[cut:] + one.body[:cut]
            self.add(to, Version(found.record.version_id, body, draft.attributes))

    async def delete(self, key: str) -> None:
        try:
            marker = await self.store.delete_object(where(key))
        except NotFound:
            assert not self.state
            assert not self.kept[key]
        else:
            self.add(key, Version(b"" if marker is None else marker.version_id, is_marker=True))

    async def remove(self, key: str) -> None:
        if self.kept[key]:
            one = self.rng.choice(self.kept[key])
            await self.store.delete_version(where(key), one.version_id or b"")
            self.kept[key].remove(one)

    async def update(self, key: str) -> None:
        one = self.some(key)
        if one is not None:
            new = self.attributes()

            def change(record: ObjectRecord) -> Draft:
                return Draft("", new, record.expires_s, etag=record.etag, parts=record.parts)

            await self.store.update_object(where(key), change, version_id=one.version_id)
            one.attributes = new

    async def prune(self, key: str) -> None:
        chosen = [one for one in self.kept[key] if self.rng.random() < 0.5]
        ids = {one.version_id for one in chosen}
        await self.store.prune_versions(
            where(key), lambda found: [one for one in found if one.version_id in ids]
        )
        if len(chosen) < len(self.kept[key]):
            chosen = [one for one in chosen if one is not self.kept[key][0]]
        self.kept[key] = [one for one in self.kept[key] if one not in chosen]

    async def switch(self, key: str) -> None:
        del key
        self.state = self.rng.choice(["enabled", "enabled", "suspended"])
        await self.store.update_container(A, C, {"versioning": self.state})

    async def wait(self, key: str) -> None:
        del key
        await asyncio.sleep(self.rng.choice([LIVES_S + 1, 100]))

    async def sweep(self, key: str = "") -> None:
        del key
        links = self.cloud.cluster.proxies[0]._links
        assert links is not None
        for _ in range(3):
            await Orphans(links, Throttle(1e12)).one_pass()

    # -- verdicts ------------------------------------------------------------------------------

    async def compare(self) -> None:
        for key, kept in self.kept.items():
            page = await self.store.list_versions(A, C, ListQuery(prefix=key))
            rows = [row.summary for row in page.rows if row.summary is not None]
            for row, one in zip(rows, kept, strict=True):
                one.version_id = row.version_id if one.version_id is None else one.version_id
                assert (row.version_id, row.marker) == (one.version_id, one.is_marker)
                if not one.is_marker:
                    found = await self.store.get_object(where(key), version_id=one.version_id)
                    body = b"".join([bytes(piece) async for piece in self.cloud.store.read(found)])
                    assert (body, found.record.attributes) == (one.body, one.attributes)
        listed = await self.store.list_objects(A, C, ListQuery())
        there = [key for key, kept in self.kept.items() if kept and not kept[0].is_marker]
        assert [row.name for row in listed.rows] == there
        info = await self.store.count_container(A, C)
        size = sum(len(one.body) for kept in self.kept.values() for one in kept)
        assert (info.object_count, info.bytes_used) == (len(there), size)

    async def end(self) -> None:
        """Remove all at once; then no record and no byte of them is left."""
        for key, kept in self.kept.items():
            ids = [one.version_id or b"" for one in kept]
            await asyncio.gather(*(self.store.delete_version(where(key), one) for one in ids))
            kept.clear()
        await self.compare()
        await expire(self.cloud, 2 * PART_LOOK_S)  # what two removals at once left to each other
        await asyncio.sleep(100)
        assert not (await self.store.list_objects(A, C, ListQuery(), space=VERSIONS)).rows
        await self.sweep()
        assert not sum(node.device().blob_count for node in self.cloud.cluster.nodes)


@pytest.mark.parametrize("seed", range(4))
def test_a_history_is_what_a_list_of_versions_would_be(seed: int) -> None:
    """With suspended versions, expiry, copies, rules and the sweep among its steps."""

    async def work(cloud: Cloud) -> None:
        if seed % 2:  # every older version lies aside
            for number in range(2):
                cloud.store_of(number)._long_version_bytes = 0
        history = History(cloud, seed)
        for _ in range(30):
            await history.step()
        await history.end()

    on_cloud(work)
