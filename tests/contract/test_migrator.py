"""Contract tests for live migration between two fake hypervisors and between two libvirtds."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from computed.agent.domain_xml import config_drive_path
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.fake_migrator import FakeMigrator
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.agent.migration_tunnel import Tunnel
from computed.contract import CRASHED, PAUSED, RUNNING, Domain, Hypervisor, Interface, Migration
from computed.migration_protocol import COPYING
from core.errors import RingstackError
from core.real import RealEnv
from core.rpc.mtls import Trust
from tests.contract.hypervisors import (
    CAPACITY,
    LIBVIRTD,
    PORT,
    SERVER,
    TAP,
    Exports,
    libvirt_hypervisor,
)
from tests.unit.ringstack.noded.cluster import add_node, create_primary

DRIVE = {"openstack/latest/user_data": base64.b64encode(b"from the source").decode()}


class Hosts(NamedTuple):
    """Two hypervisors with different directories, and a migration between them."""

    source: Hypervisor
    target: Hypervisor
    migration: Migration
    root: Path
    slow_down: Callable[[], None]  # Makes the transfer last until the guest is paused.


@contextlib.asynccontextmanager
async def fake_hosts(root: Path) -> AsyncIterator[Hosts]:
    peers: dict[str, FakeMigrator] = {}
    source, target = (
        FakeHypervisor(RealEnv(), replace(CAPACITY, hostname=name), peers)
        for name in ("alpha", "beta")
    )

    def slow_down() -> None:
        source.migrator.never_converges = True

    yield Hosts(source, target, Migration("1", "alpha", "beta", "", COPYING), root, slow_down)


@contextlib.asynccontextmanager
async def libvirt_hosts(root: Path) -> AsyncIterator[Hosts]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    alpha = create_primary(root / "a")
    nodes = alpha, add_node(alpha, root / "b", "beta")
    async with (
        libvirt_hypervisor(root / "a", is_clustered=True, exports=root) as source,
        libvirt_hypervisor(root / "b", is_clustered=True, exports=root) as target,
    ):
        for hypervisor, node in zip((source, target), nodes, strict=True):
            assert isinstance(hypervisor, LibvirtHypervisor)
            tunnel = Tunnel(Trust(node.identity), address)
            hypervisor.migrator.connect(tunnel, Libvirtd(node.data / LIBVIRTD, ""))

        def slow_down() -> None:
            assert isinstance(source, LibvirtHypervisor)
            source._domain(SERVER).migrateSetMaxSpeed(1)

        yield Hosts(
            source, target, Migration("1", "alpha", "beta", address, COPYING), root, slow_down
        )


Body = Callable[[Hosts, Exports], Awaitable[None]]


@pytest.fixture(
    params=[fake_hosts, pytest.param(libvirt_hosts, marks=[pytest.mark.slow, pytest.mark.long])]
)
def on_hosts(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Body], None]:
    """Run a test body with two hosts and the exports `a` and `b`."""

    def run(work: Body) -> None:
        async def body() -> None:
            async with asyncio.timeout(180), request.param(tmp_path) as hosts:
                with contextlib.closing(Exports(tmp_path, "ab")) as exports:
                    await work(hosts, exports)

        asyncio.run(body())

    return run


async def power_of(hypervisor: Hypervisor) -> str:
    return (await hypervisor.observe())[SERVER].power


@pytest.mark.parametrize(
    "hardware",
    [{}, {"machine": "q35", "firmware": "uefi", "guest_agent": True}],
    ids=["pc", "uefi"],
)
def test_guest_arrives_paused_with_its_devices(
    on_hosts: Callable[[Body], None], hardware: dict[str, object]
) -> None:
    async def work(hosts: Hosts, exports: Exports) -> None:
        source, target, migration, root, _ = hosts
        root_disk, added_disk = exports.disk("a", "vda", 0), exports.disk("b", "vdb")
        interface = Interface(PORT, "fa:16:3e:00:00:01", TAP, 1450)
        booted = replace(
            Domain(SERVER, "instance-1", 128, 1, (root_disk,), config_drive=DRIVE), **hardware
        )
        await source.define(booted)
        await source.start(SERVER)
        await source.attach_disk(SERVER, added_disk)
        await source.attach_interface(SERVER, interface)
        while hardware and not await source.console_log(SERVER):
            await asyncio.sleep(0.1)
        log = await source.console_log(SERVER)
        domain = replace(booted, disks=(root_disk, added_disk), interfaces=(interface,))
        await target.define(replace(domain, config_drive=dict.fromkeys(DRIVE, "")))
        handed_over, errors = asyncio.Event(), list[Exception]()

        async with target.migrator.accept(domain, migration, handed_over.set, errors.append):
            try:
                await source.migrator.send(SERVER, migration)
            finally:
                assert errors == []
            assert await source.migrator.settle(SERVER)
            assert (await power_of(source), await power_of(target)) == (CRASHED, PAUSED)
            await source.migrator.hand_over(SERVER, migration)
            assert handed_over.is_set()
        await target.migrator.activate(SERVER, resume=True)

        guest = (await target.observe())[SERVER]
        assert (guest.power, guest.interfaces) == (RUNNING, (PORT,))
        assert set(guest.disks) == {root_disk.attachment_id, added_disk.attachment_id}
        assert (await target.console_log(SERVER)).startswith(log)
        if isinstance(target, LibvirtHypervisor):
            drive = Path(config_drive_path(str(root / "b" / "m"), SERVER))
            assert b"from the source" in drive.read_bytes()
        await source.destroy(SERVER)
        for kind in ("vnc", "serial"):
            (await target.console(SERVER, kind)).close()

    on_hosts(work)


def test_failed_and_cancelled_transfers_leave_the_guest_on_the_source(
    on_hosts: Callable[[Body], None],
) -> None:
    async def work(hosts: Hosts, exports: Exports) -> None:
        source, target, migration, _, slow_down = hosts
        domain = Domain(SERVER, "instance-1", 128, 1, (exports.disk("a", "vda", 0),))
        for hypervisor in (source, target):
            await hypervisor.define(domain)
        await source.start(SERVER)
        slow_down()

        async with target.migrator.accept(domain, migration, pytest.fail, pytest.fail):
            with pytest.raises(RingstackError):
                await source.migrator.send(SERVER, replace(migration, id="another"))
            assert not await source.migrator.settle(SERVER)
            transfer = asyncio.create_task(source.migrator.send(SERVER, migration))
            while not (await source.migrator.progress(SERVER)).total:
                assert not transfer.done()
                await asyncio.sleep(0.02)
            transfer.cancel()
            await asyncio.gather(transfer, return_exceptions=True)
            assert not await source.migrator.settle(SERVER)

        await source.migrator.activate(SERVER, resume=True)
        assert await power_of(source) == RUNNING
        assert await power_of(target) != RUNNING

    on_hosts(work)
