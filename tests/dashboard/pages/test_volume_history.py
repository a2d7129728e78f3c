"""Tests of the volume page and its history, on an in-process control plane."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from blockd.db import snapshots, volumes
from core.http.message import Request
from ringstack.dashboard.pages.compute.servers import DETACH_S, detach_query
from ringstack.dashboard.pages.storage.volumes import recovery_window
from ringstack.dashboard.request_context import PageRequest
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from volume.contract import BLOCK_BYTES, BLOCK_STORAGE

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("past"))
    yield harness
    harness.close()


def create_volume(harness: ConsoleHarness, admin: ConsoleUser, **attributes: Any) -> str:
    """Create a volume, wait until it is available, and return its ID."""
    path = f"/volume/v3/{'a' * 32}/volumes"
    reply = harness.call_api(admin, "POST", path, {"volume": {"size": 1, **attributes}})
    assert reply.status == 202, reply
    admin.until("/console/volumes", f"{attributes['name']} available")
    return str(reply.body["volume"]["id"])


async def write_block(harness: ConsoleHarness, volume: str, letter: bytes) -> None:
    disk = await harness.volumes.for_service(BLOCK_STORAGE).attach(volume, "test")
    await disk.write(0, letter * BLOCK_BYTES, durable=True)
    await disk.close()


async def read_first_byte(harness: ConsoleHarness, volume: str) -> bytes:
    disk = await harness.volumes.for_service(BLOCK_STORAGE).view(volume)
    return bytes(await disk.read(0, 1))


def test_volume_can_be_restored_from_past_time(harness: ConsoleHarness) -> None:
    """The time is chosen on a timeline, no data is copied, and the new page shows that time."""
    admin = ConsoleUser(harness)
    volume_type = {"name": "day-back", "extra_specs": {"ringstack:retention_s": "86400"}}
    harness.call_api(admin, "POST", f"/volume/v3/{'a' * 32}/types", {"volume_type": volume_type})
    volume = create_volume(harness, admin, name="ledger", volume_type="day-back")
    harness.run(write_block(harness, volume, b"a"))
    harness.env.advance(600)
    harness.run(write_block(harness, volume, b"b"))
    harness.env.advance(600)
    page = admin.get(f"/console/volume/{volume}")
    assert len(harness.calls) <= API_CALLS_MAX
    [begin] = page.values("//input[@name='begin']/@value")
    assert 1190 <= int(page.values("//input[@name='second']/@max")[0]) <= 1260
    admin.post(f"/console/volume/{volume}/then", begin=begin, second="300", name="before")
    listed = admin.until("/console/volumes", "before available")
    [copy] = listed.values("//a[text()='before']/@href")
    assert harness.run(read_first_byte(harness, copy.rpartition("/")[2])) == b"a"
    assert "As of" in admin.get(copy).main
    assert "Clones support only snapshots" in admin.get(copy).main
    for fields in ({"begin": begin, "second": "9999999"}, {"begin": "x", "second": "1"}):
        rejected = admin.post(f"/console/volume/{volume}/then", name="never", **fields)
        assert rejected.values("//p[@role='alert']")


def test_volume_extend_snapshot_and_revert(harness: ConsoleHarness) -> None:
    """The page also explains that the volume's type retains no history."""
    admin = ConsoleUser(harness)
    volume = create_volume(harness, admin, name="plain")
    volume_path = f"/console/volume/{volume}"
    assert "supports only snapshots" in admin.get(volume_path).main
    assert admin.post(f"{volume_path}/grow", size="1").status == 400
    admin.post(f"{volume_path}/grow", size="3")
    admin.until("/console/volumes", "plain available 3 GB")
    harness.run(write_block(harness, volume, b"a"))
    admin.post(f"{volume_path}/snapshot", name="monday")
    page = admin.until(volume_path, "Revert to “monday”")
    harness.run(write_block(harness, volume, b"b"))
    [snapshot] = page.values("//input[@name='snapshot']/@value")
    admin.post(f"{volume_path}/revert", snapshot=snapshot)
    admin.until(volume_path, "plain available")
    assert harness.run(read_first_byte(harness, volume)) == b"a"


def test_history_window_of_volume() -> None:
    """The window is the type's retention, but never starts before the volume's creation."""
    types = [{"name": "hour", "extra_specs": {"ringstack:retention_s": "3600"}}, {"name": "none"}]
    volume = {"volume_type": "hour", "created_at": "2026-01-31T12:00:00.500000"}
    noon_us = 1769860800 * 1_000_000
    assert recovery_window(volume, types, noon_us + 61_000_000) == ("2026-01-31T12:00:01", 60)
    assert recovery_window(volume, types, noon_us + 7200_000_000) == ("2026-01-31T13:00:00", 3600)
    assert recovery_window(volume, types, noon_us) is None
    assert recovery_window({**volume, "source_volid": "x"}, types, noon_us + 7200_000_000) is None
    assert recovery_window({**volume, "volume_type": "none"}, types, noon_us + 7200_000_000) is None


def test_page_refreshes_during_pending_operations(harness: ConsoleHarness) -> None:
    """It refreshes during a snapshot, and briefly after a detach, which no API reports."""
    admin, refresh_xpath = ConsoleUser(harness), "//meta[@http-equiv='refresh']/@content"
    volume = create_volume(harness, admin, name="busy")
    volume_path, path = f"/console/volume/{volume}", f"/volume/v3/{'a' * 32}"
    harness.call_api(admin, "POST", f"{path}/snapshots", {"snapshot": {"volume_id": volume}})
    assert not admin.until(volume_path, "Create volume").values(refresh_xpath)

    async def put(table: Any, status: str, chosen: Any) -> None:
        async with harness.database.write() as db:
            await db.execute(table.update().where(chosen).values(status=status))

    for status in ("creating", "available"):
        harness.run(put(snapshots.TABLE, status, snapshots.TABLE.c.volume_id == volume))
        assert bool(admin.get(volume_path).values(refresh_xpath)) == (status == "creating")
    harness.run(put(volumes.TABLE, "in-use", volumes.TABLE.c.id == volume))
    request = PageRequest(harness.console_context, Request("GET", "/", "", {}), {})
    after = f"{volume_path}?{detach_query(request, volume)}"
    page = admin.get(after)
    assert ("busy detaching" in page.main, page.values(refresh_xpath)) == (True, ["3"])
    harness.env.advance(DETACH_S + 1)
    assert not admin.get(after).values(refresh_xpath)
