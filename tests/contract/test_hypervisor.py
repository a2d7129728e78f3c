"""What every hypervisor keeps: the fake in memory, and libvirt with real machines (without a guest in them)."""

from __future__ import annotations

import asyncio
import base64
import subprocess
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cli.cloud import compute_prerequisites
from computed.agent.domain_xml import Surroundings
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.contract import (
    CRASHED,
    PAUSED,
    RUNNING,
    SCREEN,
    SERIAL,
    STOPPED,
    SUSPENDED,
    Capacity,
    Disk,
    Domain,
    Hypervisor,
    Interface,
    Observed,
)
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.real import RealEnv
from core.runtime import netns
from tests.support import nbd_tools, tool_install

CAPACITY = Capacity(2, 2048, 10, "QEMU", 0, "host-1")
SERVER = "0b6a8f1e-0000-4000-8000-00000000f001"
PORT = "33333333-1111-4111-8111-111111111111"
LIBVIRTD = "l ä"  # its directory: people call them so
TAP = "tap33333333-11"
Body = Callable[[Hypervisor, Path], Awaitable[None]]


@asynccontextmanager
async def in_memory(root: Path) -> AsyncIterator[Hypervisor]:
    del root
    yield FakeHypervisor(RealEnv(), CAPACITY)


@asynccontextmanager
async def by_libvirt(root: Path) -> AsyncIterator[Hypervisor]:
    """A libvirtd of this test's own, in a namespace with one tap."""
    with tool_install.alone():
        compute_prerequisites.install()
    nbd_tools.install("qemu-img")
    name = f"rs-t{uuid.uuid4().hex[:8]}"
    await netns.ensure(name)
    for words in (("tuntap", "add", TAP, "mode", "tap"), ("link", "set", TAP, "up")):
        subprocess.run(["ip", "-n", name, *words], check=True)
    daemon = Libvirtd(root / LIBVIRTD, name)
    (root / "m").mkdir()
    await daemon.start(str(uuid.uuid4()))
    hypervisor = LibvirtHypervisor(
        RealEnv(), daemon.uri, Surroundings("qemu", str(root / "m")), CAPACITY
    )
    try:
        yield hypervisor
    finally:
        for server_id in await hypervisor.observe():
            await hypervisor.destroy(server_id)
        hypervisor.close()
        await daemon.stop()
        await netns.remove(name)


@pytest.fixture(
    params=[
        in_memory,
        pytest.param(by_libvirt, marks=[pytest.mark.slow]),
    ]
)
def on_hypervisor(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Body], None]:
    """Runs a test with a hypervisor and a directory."""

    def run(work: Body) -> None:
        async def body() -> None:
            async with asyncio.timeout(120), request.param(tmp_path) as hypervisor:
                await work(hypervisor, tmp_path)

        asyncio.run(body())

    return run


class Exports:
    """Disks of 1 MiB, served by QEMU's own NBD server."""

    def __init__(self, root: Path, names: str) -> None:
        self.root = root
        self.processes = []
        for name in names:
            with (root / f"{name}.raw").open("wb") as file:
                file.truncate(1 << 20)
            command = ["qemu-nbd", "-f", "raw", "-t", "-k", self.socket(name), "-x", name]
            self.processes.append(subprocess.Popen([*command, str(root / f"{name}.raw")]))

    def socket(self, name: str) -> str:
        return str(self.root / f"{name}.sock")

    async def ready(self) -> None:
        sockets = [Path(self.socket(one.stem)) for one in self.root.glob("?.raw")]
        while not all(path.exists() for path in sockets):
            await asyncio.sleep(0.01)

    def disk(self, name: str, device: str, boot: int = -1) -> Disk:
        attachment = f"{ord(name):08d}-1111-4111-8111-111111111111"
        return Disk("v" + name, attachment, device, name, self.socket(name), boot_index=boot)

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


async def seen(hypervisor: Hypervisor) -> Observed:
    return (await hypervisor.observe())[SERVER]


@pytest.mark.slow
def test_a_machine_begins_with_uefi_and_older_hardware(tmp_path: Path) -> None:
    """Its firmware says so on the serial line; disks of all buses and any card are plugged in."""

    async def work() -> None:
        async with asyncio.timeout(120), by_libvirt(tmp_path) as hypervisor:
            exports = Exports(tmp_path, "abc")
            await exports.ready()
            disks = [
                replace(exports.disk(name, device), bus=bus)
                for name, device, bus in (
                    ("a", "sda", "sata"),
                    ("b", "sdb", "scsi"),
                    ("c", "hda", "ide"),
                )
            ]
            card = Interface(PORT, "fa:16:3e:00:00:01", TAP, 1450, "e1000")
            machine = Domain(SERVER, "instance-1", 128, 1, tuple(disks), (card,), firmware="uefi")
            await hypervisor.define(machine)
            await hypervisor.start(SERVER)
            while b"BdsDxe" not in await hypervisor.console_log(SERVER):
                await asyncio.sleep(0.1)
            await hypervisor.destroy(SERVER)
            assert not list((tmp_path / "m").iterdir())
            exports.close()

    asyncio.run(work())


def test_the_life_of_a_machine(on_hypervisor: Callable[[Body], None]) -> None:
    """Every verb does what it says, and nothing more when it is repeated."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        await exports.ready()
        first, second = exports.disk("a", "vda", 0), exports.disk("b", "vdb")
        interface = Interface(PORT, "fa:16:3e:00:00:01", TAP, 1450)
        drive = {"openstack/latest/meta_data.json": base64.b64encode(b"{}").decode()}
        domain = Domain(SERVER, "instance-1", 64, 1, (first,), (interface,), drive)
        assert await hypervisor.observe() == {}
        for _ in range(2):
            await hypervisor.define(domain)
        one = await seen(hypervisor)
        assert (one.power, one.disks, one.interfaces) == (CRASHED, (first.attachment_id,), (PORT,))
        for _ in range(2):
            await hypervisor.attach_disk(SERVER, second)
        assert len((await seen(hypervisor)).disks) == 2
        for _ in range(2):
            await hypervisor.start(SERVER)
        one = await seen(hypervisor)
        assert one.power == RUNNING
        screen = await hypervisor.console(SERVER, SCREEN)
        assert await asyncio.to_thread(screen.recv, 100) == b"RFB 003.008\n"
        (await hypervisor.console(SERVER, SERIAL)).close()
        screen.close()
        assert one.started_us > 0
        for verb, power in (
            (hypervisor.pause, PAUSED),
            (hypervisor.resume, RUNNING),
            (hypervisor.suspend, SUSPENDED),
            (hypervisor.resume, RUNNING),
            (hypervisor.reset, RUNNING),
            (hypervisor.stop, STOPPED),
        ):
            for _ in range(2):
                await verb(SERVER)
                assert (await seen(hypervisor)).power == power, verb
        for _ in range(2):
            await hypervisor.detach_disk(SERVER, second.attachment_id)
            await hypervisor.detach_interface(SERVER, PORT)
        one = await seen(hypervisor)
        assert (one.disks, one.interfaces) == ((first.attachment_id,), ())
        for _ in range(2):  # its root disk is replaced, as when a server is rebuilt
            await hypervisor.detach_disk(SERVER, first.attachment_id)
            assert (await seen(hypervisor)).disks == ()
            await hypervisor.attach_disk(SERVER, first)
            assert (await seen(hypervisor)).disks == (first.attachment_id,)
        await hypervisor.start(SERVER)
        await hypervisor.stop(SERVER)
        facts = await hypervisor.diagnostics(SERVER)
        assert (facts["state"], facts["num_cpus"], facts["num_disks"]) == ("shutdown", 1, 1)
        assert isinstance(await hypervisor.console_log(SERVER), bytes)
        with pytest.raises(NotFound):
            await hypervisor.console(SERVER, SCREEN)
        for _ in range(2):
            await hypervisor.destroy(SERVER)
        assert await hypervisor.observe() == {}
        exports.close()

    on_hypervisor(work)


def test_what_is_not_there_is_not_found(on_hypervisor: Callable[[Body], None]) -> None:
    """Every verb but destroy, for a server that the host never had."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        disk = Disk("v", "a", "vdb", "x", str(root / "x"))
        interface = Interface(PORT, "fa:16:3e:00:00:01", TAP)
        for verb in (
            hypervisor.start,
            hypervisor.shutdown,
            hypervisor.stop,
            hypervisor.reset,
            hypervisor.pause,
            hypervisor.resume,
            hypervisor.suspend,
            hypervisor.console_log,
            hypervisor.screenshot,
            hypervisor.diagnostics,
        ):
            with pytest.raises(NotFound):
                await verb(SERVER)
        with pytest.raises(NotFound):
            await hypervisor.attach_disk(SERVER, disk)
        with pytest.raises(NotFound):
            await hypervisor.attach_interface(SERVER, interface)
        with pytest.raises(NotFound):
            await hypervisor.detach_disk(SERVER, "a")
        await hypervisor.destroy(SERVER)

    on_hypervisor(work)


def test_a_machine_is_refused_that_cannot_be(on_hypervisor: Callable[[Body], None]) -> None:
    """Two devices of one name or one turn to boot, whether defined or plugged in; the machine stays as it was."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        await exports.ready()
        first, second = exports.disk("a", "vda", 0), exports.disk("b", "vdb")
        named, booted = exports.disk("b", "vda"), exports.disk("b", "vdb", 0)
        for wrong in (named, booted):
            with pytest.raises(Refused):
                await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (first, wrong)))
        assert await hypervisor.observe() == {}
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (first,)))
        for running in (False, True):
            if running:
                await hypervisor.start(SERVER)
            with pytest.raises(Refused):
                await hypervisor.attach_disk(SERVER, named)
            assert (await seen(hypervisor)).disks == (first.attachment_id,)
        await hypervisor.stop(SERVER)
        # one that is booted from in place of another, as a rescued server's is
        await hypervisor.attach_disk(SERVER, booted)
        await hypervisor.start(SERVER)
        assert set((await seen(hypervisor)).disks) == {first.attachment_id, second.attachment_id}
        exports.close()

    on_hypervisor(work)


def test_a_suspended_machine_finds_its_disk_where_it_is_now(
    on_hypervisor: Callable[[Body], None],
) -> None:
    """Its cloud's directory was moved meanwhile, say."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "a")
        await exports.ready()
        disk = exports.disk("a", "vda", 0)
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (disk,)))
        await hypervisor.start(SERVER)
        await hypervisor.suspend(SERVER)
        moved = Path(disk.unix_socket).rename(root / "moved.sock")
        await hypervisor.resume(SERVER, [replace(disk, unix_socket=str(moved))])
        assert (await seen(hypervisor)).power == RUNNING
        exports.close()

    on_hypervisor(work)


def test_a_machine_whose_processors_stand_still_keeps_its_devices(
    on_hypervisor: Callable[[Body], None],
) -> None:
    """Only a guest lets go of a device; and what is off hears no button."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        await exports.ready()
        disks = (exports.disk("a", "vda", 0), exports.disk("b", "vdb"))
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, disks))
        for verb in (hypervisor.pause, hypervisor.suspend, hypervisor.resume, hypervisor.shutdown):
            await verb(SERVER)
            assert (await seen(hypervisor)).power == CRASHED
        with pytest.raises(Unavailable):
            await hypervisor.reset(SERVER)
        await hypervisor.start(SERVER)
        await hypervisor.pause(SERVER)
        with pytest.raises(Unavailable):
            await hypervisor.detach_disk(SERVER, disks[1].attachment_id)
        assert len((await seen(hypervisor)).disks) == 2
        await hypervisor.stop(SERVER)
        assert (await seen(hypervisor)).disks == (disks[0].attachment_id,)
        exports.close()

    on_hypervisor(work)


@pytest.mark.slow
def test_passwords_need_an_agent_in_the_guest(on_hypervisor: Callable[[Body], None]) -> None:
    """A machine may have the agent's channel; without one that answers the caller hears so, soon."""

    async def work(hypervisor: Hypervisor, _: Path) -> None:
        with pytest.raises(NotFound):
            await hypervisor.set_password(SERVER, "root", "secret")
        for promised in (True, False):
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, guest_agent=promised))
        await hypervisor.start(SERVER)
        with pytest.raises(Unavailable):
            await hypervisor.set_password(SERVER, "root", "secret")
        for verb in (hypervisor.freeze, hypervisor.thaw):
            with pytest.raises(Unavailable):
                await verb(SERVER)
        await hypervisor.stop(SERVER)
        assert await hypervisor.thaw(SERVER) == 0

    on_hypervisor(work)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "bus"), [("pc", "ide"), ("pc", "usb"), ("q35", "sata"), ("q35", "scsi")]
)
def test_a_machine_starts_with_a_config_drive_on_each_bus(
    on_hypervisor: Callable[[Body], None], machine: str, bus: str
) -> None:
    async def work(hypervisor: Hypervisor, _: Path) -> None:
        drive: dict[str, Any] = {"config_drive": {"a": "YQ=="}, "config_drive_copies": {"b": "a"}}
        await hypervisor.define(
            Domain(SERVER, "instance-1", 64, 1, machine=machine, config_drive_bus=bus, **drive)
        )
        await hypervisor.start(SERVER)
        assert (await seen(hypervisor)).power == RUNNING

    on_hypervisor(work)


def test_a_machine_that_cannot_start_says_why(tmp_path: Path) -> None:
    """A disk that nobody serves, a tap that is not there: a reason, and a machine that starts once it is."""

    async def work() -> None:
        async with asyncio.timeout(120), by_libvirt(tmp_path) as hypervisor:
            absent = Interface(PORT, "fa:16:3e:00:00:01", "tapabsent")
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (), (absent,)))
            with pytest.raises(RingstackError) as caught:
                await hypervisor.start(SERVER)
            assert caught.value.message
            assert (await seen(hypervisor)).power == CRASHED
            present = Interface(PORT, "fa:16:3e:00:00:01", TAP)
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (), (present,)))
            await hypervisor.start(SERVER)
            assert (await seen(hypervisor)).power == RUNNING

    asyncio.run(work())
