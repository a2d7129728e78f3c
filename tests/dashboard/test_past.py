"""The page of a volume: its past, over the whole control plane in this process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from blockd.db import snapshots, volumes
from core.http.message import Request
from dashboard.pages.compute.servers import DETACH_S, detaching
from dashboard.pages.storage.volumes import past_of
from dashboard.request_context import PageRequest
from tests.support.console_harness import ConsoleSite, Person
from volume.contract import BLOCK_BYTES, BLOCK_STORAGE

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path_factory.mktemp("past"))
    yield opened
    opened.close()


def made(site: ConsoleSite, admin: Person, **wanted: Any) -> str:
    """Id of a volume that is there."""
    path = f"/volume/v3/{'a' * 32}/volumes"
    reply = site.ask(admin, "POST", path, {"volume": {"size": 1, **wanted}})
    assert reply.status == 202, reply
    admin.until("/console/volumes", f"{wanted['name']} available")
    return str(reply.body["volume"]["id"])


async def write(site: ConsoleSite, volume: str, letter: bytes) -> None:
    disk = await site.volumes.for_service(BLOCK_STORAGE).attach(volume, "test")
    await disk.write(0, letter * BLOCK_BYTES, durable=True)
    await disk.close()


async def first_letter(site: ConsoleSite, volume: str) -> bytes:
    disk = await site.volumes.for_service(BLOCK_STORAGE).view(volume)
    return bytes(await disk.read(0, 1))


def test_a_volume_as_it_was(site: ConsoleSite) -> None:
    """Chosen on the line of its past, made without a copy; and that one says of when it is."""
    admin = Person(site)
    kind = {"name": "day-back", "extra_specs": {"ringstack:retention_s": "86400"}}
    site.ask(admin, "POST", f"/volume/v3/{'a' * 32}/types", {"volume_type": kind})
    volume = made(site, admin, name="ledger", volume_type="day-back")
    site.run(write(site, volume, b"a"))
    site.env.advance(600)
    site.run(write(site, volume, b"b"))
    site.env.advance(600)
    page = admin.get(f"/console/volume/{volume}")
    assert len(site.calls) <= API_CALLS_MAX
    [begin] = page.values("//input[@name='begin']/@value")
    assert 1190 <= int(page.values("//input[@name='second']/@max")[0]) <= 1260
    admin.post(f"/console/volume/{volume}/then", begin=begin, second="300", name="before")
    listed = admin.until("/console/volumes", "before available")
    [copy] = listed.values("//a[text()='before']/@href")
    assert site.run(first_letter(site, copy.rpartition("/")[2])) == b"a"
    assert "As of" in admin.get(copy).main
    assert "a copy keeps snapshots alone" in admin.get(copy).main
    for fields in ({"begin": begin, "second": "9999999"}, {"begin": "x", "second": "1"}):
        refused = admin.post(f"/console/volume/{volume}/then", name="never", **fields)
        assert refused.values("//p[@role='alert']")


def test_a_volume_grows_and_is_remembered(site: ConsoleSite) -> None:
    """By its own page; one whose type keeps no past says how to have one."""
    admin = Person(site)
    volume = made(site, admin, name="plain")
    place = f"/console/volume/{volume}"
    assert "keep snapshots alone" in admin.get(place).main
    assert admin.post(f"{place}/grow", size="1").status == 400
    admin.post(f"{place}/grow", size="3")
    admin.until("/console/volumes", "plain available 3 GB")
    site.run(write(site, volume, b"a"))
    admin.post(f"{place}/snapshot", name="monday")
    page = admin.until(place, "Go back to “monday”")
    site.run(write(site, volume, b"b"))
    [snapshot] = page.values("//input[@name='snapshot']/@value")
    admin.post(f"{place}/revert", snapshot=snapshot)
    admin.until(place, "plain available")
    assert site.run(first_letter(site, volume)) == b"a"


def test_how_far_back_a_volume_goes() -> None:
    """As far as its type says, but not to before it was made."""
    types = [{"name": "hour", "extra_specs": {"ringstack:retention_s": "3600"}}, {"name": "none"}]
    volume = {"volume_type": "hour", "created_at": "2026-01-31T12:00:00.500000"}
    noon_us = 1769860800 * 1_000_000
    assert past_of(volume, types, noon_us + 61_000_000) == ("2026-01-31T12:00:01", 60)
    assert past_of(volume, types, noon_us + 7200_000_000) == ("2026-01-31T13:00:00", 3600)
    assert past_of(volume, types, noon_us) is None
    assert past_of({**volume, "source_volid": "x"}, types, noon_us + 7200_000_000) is None
    assert past_of({**volume, "volume_type": "none"}, types, noon_us + 7200_000_000) is None


def test_the_page_looks_again_while_something_is_under_way(site: ConsoleSite) -> None:
    """A snapshot that is being taken; and a detachment, of which no API tells, for a while."""
    admin, again = Person(site), "//meta[@http-equiv='refresh']/@content"
    volume = made(site, admin, name="busy")
    place, path = f"/console/volume/{volume}", f"/volume/v3/{'a' * 32}"
    site.ask(admin, "POST", f"{path}/snapshots", {"snapshot": {"volume_id": volume}})
    assert not admin.until(place, "Restore").values(again)

    async def put(table: Any, status: str, chosen: Any) -> None:
        async with site.database.write() as db:
            await db.execute(table.update().where(chosen).values(status=status))

    for status in ("creating", "available"):
        site.run(put(snapshots.TABLE, status, snapshots.TABLE.c.volume_id == volume))
        assert bool(admin.get(place).values(again)) == (status == "creating")
    site.run(put(volumes.TABLE, "in-use", volumes.TABLE.c.id == volume))
    after = f"{place}?{detaching(PageRequest(site.site, Request('GET', '/', '', {}), {}), volume)}"
    page = admin.get(after)
    assert ("busy detaching" in page.main, page.values(again)) == (True, ["3"])
    site.env.advance(DETACH_S + 1)
    assert not admin.get(after).values(again)
