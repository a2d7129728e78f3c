"""Tests that UEFI variables follow a server and are deleted with it."""

from __future__ import annotations

import zlib
from pathlib import Path

import pytest
import sqlalchemy as sa

from computed.agent.nvram import FILE_BYTES_MAX
from computed.db import servers
from core.rpc import service_wire as wire
from core.rpc.service_server import request_of
from core.sql import rows
from tests.support.compute_harness import ComputeHarness
from tests.support.identity_harness import reply_of

UEFI = "11111111-0000-4000-8000-000000000002"
VARIABLES = b"Boot0001: debian" + b"\xff" * 500_000


@pytest.fixture
def name(site: ComputeHarness) -> str:
    """Return the ID of a UEFI server whose guest has set a boot entry."""
    site.images.add(UEFI, name="uefi", properties={"hw_firmware_type": "uefi"})
    server_id = str(site.boot(imageRef=UEFI)["id"])
    nvram_path(site, server_id).write_bytes(VARIABLES)
    return server_id


def nvram_path(site: ComputeHarness, name: str) -> Path:
    host = site.show(name)["OS-EXT-SRV-ATTR:host"]
    return site.directory / f"files-{host}" / f"{name}.nvram"


def test_uefi_variables_survive_migration(site: ComputeHarness, name: str) -> None:
    before = nvram_path(site, name)
    assert site.act(name, "migrate", who="admin").status == 202
    assert site.act(name, "confirmResize").status == 204
    assert nvram_path(site, name) != before
    assert nvram_path(site, name).read_bytes() == VARIABLES


def test_uefi_variables_survive_shelving(site: ComputeHarness, name: str) -> None:
    before = nvram_path(site, name)
    site.act(name, "shelve")
    before.unlink()  # The hypervisor would delete the file.
    site.act(name, "unshelve")
    assert nvram_path(site, name).read_bytes() == VARIABLES
    site.call("DELETE", f"/servers/{name}")
    site.run_until_idle()
    assert site.volumes.do(lambda db: rows.fetch_all(db, sa.select(servers.FIRMWARE))) == []


def test_only_the_current_host_can_access_uefi_variables(site: ComputeHarness, name: str) -> None:
    """A host that returns after being considered dead has stale variables."""
    current_host = site.show(name)["OS-EXT-SRV-ATTR:host"]
    for host in site.fakes:
        path = f"/compute/host/{host}/firmware/{name}"
        for node, status in ((host, 200 if host == current_host else 404), ("host9", 403)):
            request = request_of(wire.CallHead("GET", path, (), "", node), b"")
            assert reply_of(site.run(site.app.handle(request))).status == status


def test_oversized_uefi_variables_are_not_decompressed(site: ComputeHarness, name: str) -> None:
    """Another host supplied the data. The guest starts without its variables."""
    before = nvram_path(site, name)
    site.act(name, "shelve")
    before.unlink()
    bomb = {"variables": zlib.compress(bytes(FILE_BYTES_MAX + 1))}
    site.volumes.do(lambda db: rows.update(db, servers.FIRMWARE, name, bomb))
    site.act(name, "unshelve")
    assert site.show(name)["status"] == "ACTIVE"
    assert not nvram_path(site, name).exists()
