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
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.identity_harness import reply_of

UEFI = "11111111-0000-4000-8000-000000000002"
VARIABLES = b"Boot0001: debian" + b"\xff" * 500_000


@pytest.fixture
def name(harness: ComputeHarness) -> str:
    """Return the ID of a UEFI server whose guest has set a boot entry."""
    harness.images.add(UEFI, name="uefi", properties={"hw_firmware_type": "uefi"})
    server_id = str(harness.boot(imageRef=UEFI)["id"])
    nvram_path(harness, server_id).write_bytes(VARIABLES)
    return server_id


def nvram_path(harness: ComputeHarness, name: str) -> Path:
    host = harness.show(name)["OS-EXT-SRV-ATTR:host"]
    return harness.directory / f"files-{host}" / f"{name}.nvram"


def test_uefi_variables_survive_migration(harness: ComputeHarness, name: str) -> None:
    before = nvram_path(harness, name)
    assert harness.act(name, "migrate", who="admin").status == 202
    assert harness.act(name, "confirmResize").status == 204
    assert nvram_path(harness, name) != before
    assert nvram_path(harness, name).read_bytes() == VARIABLES


def test_uefi_variables_survive_shelving(harness: ComputeHarness, name: str) -> None:
    before = nvram_path(harness, name)
    harness.act(name, "shelve")
    before.unlink()  # The hypervisor would delete the file.
    harness.act(name, "unshelve")
    assert nvram_path(harness, name).read_bytes() == VARIABLES
    harness.call("DELETE", f"/servers/{name}")
    harness.run_until_idle()
    assert (
        harness.volumes.transact(lambda db: rows.fetch_all(db, sa.select(servers.FIRMWARE))) == []
    )


def test_only_the_current_host_can_access_uefi_variables(
    harness: ComputeHarness, name: str
) -> None:
    """A host that returns after being considered dead has stale variables."""
    current_host = harness.show(name)["OS-EXT-SRV-ATTR:host"]
    for host in harness.fakes:
        path = f"/compute/host/{host}/firmware/{name}"
        for node, status in ((host, 200 if host == current_host else 404), ("host9", 403)):
            request = request_of(wire.CallHead("GET", path, (), "", node), b"")
            assert reply_of(harness.run(harness.app.handle(request))).status == status


def test_oversized_uefi_variables_are_not_decompressed(harness: ComputeHarness, name: str) -> None:
    """Another host supplied the data. The guest starts without its variables."""
    before = nvram_path(harness, name)
    harness.act(name, "shelve")
    before.unlink()
    bomb = {"variables": zlib.compress(bytes(FILE_BYTES_MAX + 1))}
    harness.volumes.transact(lambda db: rows.update(db, servers.FIRMWARE, name, bomb))
    harness.act(name, "unshelve")
    assert harness.show(name)["status"] == "ACTIVE"
    assert not nvram_path(harness, name).exists()
