"""Contract tests for the fake hypervisor and for libvirt.

The libvirt tests use real VMs without a guest operating system.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from computed.agent import libvirt_loader
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.contract import (
    CRASHED,
    PAUSED,
    RUNNING,
    SERIAL,
    STOPPED,
    SUSPENDED,
    VNC,
    Disk,
    Domain,
    Hypervisor,
    Interface,
    Observed,
)
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.real import RealEnv
from tests.contract.hypervisors import CAPACITY, PORT, SERVER, TAP, Exports, libvirt_hypervisor

Body = Callable[[Hypervisor, Path], Awaitable[None]]


@asynccontextmanager
async def fake_hypervisor(root: Path) -> AsyncIterator[Hypervisor]:
    del root
    yield FakeHypervisor(RealEnv(), CAPACITY)


@pytest.fixture(
    params=[
        fake_hypervisor,
        pytest.param(libvirt_hypervisor, marks=[pytest.mark.slow]),
    ]
)
def on_hypervisor(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[Body], None]:
    """Run a test body with a hypervisor and a directory."""

    def run(work: Body) -> None:
        async def body() -> None:
            async with asyncio.timeout(120), request.param(tmp_path) as hypervisor:
                await work(hypervisor, tmp_path)

        asyncio.run(body())

    return run


async def observed_state(hypervisor: Hypervisor) -> Observed:
    return (await hypervisor.observe())[SERVER]


@pytest.mark.slow
def test_guest_boots_with_uefi_and_legacy_hardware(tmp_path: Path) -> None:
    """The firmware prints to the serial console, with SATA, SCSI, IDE and e1000 devices."""

    async def work() -> None:
        async with asyncio.timeout(120), libvirt_hypervisor(tmp_path) as hypervisor:
            exports = Exports(tmp_path, "abc")
            disks = [
                replace(exports.disk(name, device), bus=bus)
                for name, device, bus in (
                    ("a", "sda", "sata"),
                    ("b", "sdb", "scsi"),
                    ("c", "hda", "ide"),
                )
            ]
            interface = Interface(PORT, "fa:16:3e:00:00:01", TAP, 1450, "e1000")
            machine = Domain(
                SERVER, "instance-1", 128, 1, tuple(disks), (interface,), firmware="uefi"
            )
            await hypervisor.define(machine)
            await hypervisor.start(SERVER)
            while b"BdsDxe" not in await hypervisor.console_log(SERVER):
                await asyncio.sleep(0.1)
            await hypervisor.destroy(SERVER)
            assert not list((tmp_path / "m").iterdir())
            exports.close()

    asyncio.run(work())


def write_through_guest_disk(hypervisor: Any, disk: Disk, byte: int) -> None:
    """Fill a disk's second sector through the device that the guest uses."""
    monitor = partial(libvirt_loader.monitor_command, hypervisor._domain(SERVER))
    devices = json.loads(monitor('{"execute": "query-block"}'))["return"]
    [qdev] = [device["qdev"] for device in devices if disk.attachment_id in device["qdev"]]
    arguments = {"command-line": f'qemu-io -d {qdev} "write -P {byte} 512 512"'}
    monitor(json.dumps({"execute": "human-monitor-command", "arguments": arguments}))


@pytest.mark.slow
def test_disks_survive_a_restart_of_their_server(tmp_path: Path) -> None:
    """This holds for booted, hot-plugged and restored disks, on virtio and on other buses."""

    async def work() -> None:
        async with asyncio.timeout(120), libvirt_hypervisor(tmp_path) as hypervisor:
            exports = Exports(tmp_path, "abcd")
            booted = (exports.disk("a", "vda", 0), replace(exports.disk("b", "sda"), bus="scsi"))
            cdrom = replace(exports.disk("c", "hda"), bus="ide", kind="cdrom")
            plugged = exports.disk("d", "vdb")
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (*booted, cdrom)))
            await hypervisor.start(SERVER)
            await hypervisor.attach_disk(SERVER, plugged)
            for byte in (1, 2):
                exports.close()
                exports.start()
                for disk in (*booted, plugged):
                    await asyncio.to_thread(write_through_guest_disk, hypervisor, disk, byte)
                    stored = (tmp_path / f"{disk.export}.raw").read_bytes()
                    assert stored[512:1024] == bytes([byte]) * 512, disk.device
                await hypervisor.suspend(SERVER)
                await hypervisor.resume(SERVER)
            await hypervisor.destroy(SERVER)
            exports.close()

    asyncio.run(work())


def test_guest_lifecycle(on_hypervisor: Callable[[Body], None]) -> None:
    """Every operation has its stated effect and is idempotent."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        first, second = exports.disk("a", "vda", 0), exports.disk("b", "vdb")
        interface = Interface(PORT, "fa:16:3e:00:00:01", TAP, 1450)
        drive = {"openstack/latest/meta_data.json": base64.b64encode(b"{}").decode()}
        domain = Domain(SERVER, "instance-1", 64, 1, (first,), (interface,), drive)
        assert await hypervisor.observe() == {}
        for _ in range(2):
            await hypervisor.define(domain)
        observed = await observed_state(hypervisor)
        assert (observed.power, observed.disks, observed.interfaces) == (
            CRASHED,
            (first.attachment_id,),
            (PORT,),
        )
        for _ in range(2):
            await hypervisor.attach_disk(SERVER, second)
        assert len((await observed_state(hypervisor)).disks) == 2
        for _ in range(2):
            await hypervisor.start(SERVER)
        observed = await observed_state(hypervisor)
        assert observed.power == RUNNING
        screen = await hypervisor.console(SERVER, VNC)
        assert await asyncio.to_thread(screen.recv, 100) == b"RFB 003.008\n"
        (await hypervisor.console(SERVER, SERIAL)).close()
        screen.close()
        assert observed.started_us > 0
        for operation, power in (
            (hypervisor.pause, PAUSED),
            (hypervisor.resume, RUNNING),
            (hypervisor.suspend, SUSPENDED),
            (hypervisor.resume, RUNNING),
            (hypervisor.reset, RUNNING),
            (hypervisor.stop, STOPPED),
        ):
            for _ in range(2):
                await operation(SERVER)
                assert (await observed_state(hypervisor)).power == power, operation
        for _ in range(2):
            await hypervisor.detach_disk(SERVER, second.attachment_id)
            await hypervisor.detach_interface(SERVER, PORT)
        observed = await observed_state(hypervisor)
        assert (observed.disks, observed.interfaces) == ((first.attachment_id,), ())
        for _ in range(2):  # Replace the root disk, as a server rebuild does.
            await hypervisor.detach_disk(SERVER, first.attachment_id)
            assert (await observed_state(hypervisor)).disks == ()
            await hypervisor.attach_disk(SERVER, first)
            assert (await observed_state(hypervisor)).disks == (first.attachment_id,)
        await hypervisor.start(SERVER)
        await hypervisor.stop(SERVER)
        diagnostics = await hypervisor.diagnostics(SERVER)
        assert (diagnostics["state"], diagnostics["num_cpus"], diagnostics["num_disks"]) == (
            "shutdown",
            1,
            1,
        )
        assert isinstance(await hypervisor.console_log(SERVER), bytes)
        with pytest.raises(NotFound):
            await hypervisor.console(SERVER, VNC)
        for _ in range(2):
            await hypervisor.destroy(SERVER)
        assert await hypervisor.observe() == {}
        exports.close()

    on_hypervisor(work)


def test_unknown_guest_raises_not_found(on_hypervisor: Callable[[Body], None]) -> None:
    """This applies to every operation except destroy."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        disk = Disk("v", "a", "vdb", "x", str(root / "x"))
        interface = Interface(PORT, "fa:16:3e:00:00:01", TAP)
        for operation in (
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
                await operation(SERVER)
        with pytest.raises(NotFound):
            await hypervisor.attach_disk(SERVER, disk)
        with pytest.raises(NotFound):
            await hypervisor.attach_interface(SERVER, interface)
        with pytest.raises(NotFound):
            await hypervisor.detach_disk(SERVER, "a")
        await hypervisor.destroy(SERVER)

    on_hypervisor(work)


def test_conflicting_devices_are_rejected(on_hypervisor: Callable[[Body], None]) -> None:
    """A duplicate device name or boot index is rejected and leaves the guest unchanged."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        first, second = exports.disk("a", "vda", 0), exports.disk("b", "vdb")
        same_device, second_boot_disk = exports.disk("b", "vda"), exports.disk("b", "vdb", 0)
        for conflicting in (same_device, second_boot_disk):
            with pytest.raises(Refused):
                await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (first, conflicting)))
        assert await hypervisor.observe() == {}
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (first,)))
        for running in (False, True):
            if running:
                await hypervisor.start(SERVER)
            with pytest.raises(Refused):
                await hypervisor.attach_disk(SERVER, same_device)
            assert (await observed_state(hypervisor)).disks == (first.attachment_id,)
        await hypervisor.stop(SERVER)
        # This disk takes over as the boot disk, as in a rescue.
        await hypervisor.attach_disk(SERVER, second_boot_disk)
        await hypervisor.start(SERVER)
        assert set((await observed_state(hypervisor)).disks) == {
            first.attachment_id,
            second.attachment_id,
        }
        exports.close()

    on_hypervisor(work)


def test_resume_uses_new_disk_socket_path(
    on_hypervisor: Callable[[Body], None],
) -> None:
    """For example, the cloud's directory was moved while the guest was suspended."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "a")
        disk = exports.disk("a", "vda", 0)
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (disk,)))
        await hypervisor.start(SERVER)
        await hypervisor.suspend(SERVER)
        moved = root / "nbd" / "moved.sock"
        Path(disk.unix_socket).with_suffix(".d").rename(moved.with_suffix(".d"))
        moved.symlink_to("moved.d/socket")
        await hypervisor.resume(SERVER, [replace(disk, unix_socket=str(moved))])
        assert (await observed_state(hypervisor)).power == RUNNING
        exports.close()

    on_hypervisor(work)


def test_paused_guest_keeps_its_devices(
    on_hypervisor: Callable[[Body], None],
) -> None:
    """Only a running guest releases a device, and a stopped one ignores power requests."""

    async def work(hypervisor: Hypervisor, root: Path) -> None:
        exports = Exports(root, "ab")
        disks = (exports.disk("a", "vda", 0), exports.disk("b", "vdb"))
        await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, disks))
        for operation in (
            hypervisor.pause,
            hypervisor.suspend,
            hypervisor.resume,
            hypervisor.shutdown,
        ):
            await operation(SERVER)
            assert (await observed_state(hypervisor)).power == CRASHED
        with pytest.raises(Unavailable):
            await hypervisor.reset(SERVER)
        await hypervisor.start(SERVER)
        await hypervisor.pause(SERVER)
        with pytest.raises(Unavailable):
            await hypervisor.detach_disk(SERVER, disks[1].attachment_id)
        assert len((await observed_state(hypervisor)).disks) == 2
        await hypervisor.stop(SERVER)
        assert (await observed_state(hypervisor)).disks == (disks[0].attachment_id,)
        exports.close()

    on_hypervisor(work)


@pytest.mark.slow
def test_set_password_needs_guest_agent(on_hypervisor: Callable[[Body], None]) -> None:
    """If no agent responds, the call fails promptly, even if the channel exists."""

    async def work(hypervisor: Hypervisor, _: Path) -> None:
        with pytest.raises(NotFound):
            await hypervisor.set_password(SERVER, "root", "secret")
        for has_agent in (True, False):
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, guest_agent=has_agent))
        await hypervisor.start(SERVER)
        with pytest.raises(Unavailable):
            await hypervisor.set_password(SERVER, "root", "secret")
        for operation in (hypervisor.freeze, hypervisor.thaw):
            with pytest.raises(Unavailable):
                await operation(SERVER)
        await hypervisor.stop(SERVER)
        assert await hypervisor.thaw(SERVER) == 0

    on_hypervisor(work)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "bus"), [("pc", "ide"), ("pc", "usb"), ("q35", "sata"), ("q35", "scsi")]
)
def test_guest_starts_with_config_drive_on_each_bus(
    on_hypervisor: Callable[[Body], None], machine: str, bus: str
) -> None:
    async def work(hypervisor: Hypervisor, _: Path) -> None:
        drive: dict[str, Any] = {"config_drive": {"a": "YQ=="}, "config_drive_copies": {"b": "a"}}
        await hypervisor.define(
            Domain(SERVER, "instance-1", 64, 1, machine=machine, config_drive_bus=bus, **drive)
        )
        await hypervisor.start(SERVER)
        assert (await observed_state(hypervisor)).power == RUNNING

    on_hypervisor(work)


def test_failed_start_reports_reason(tmp_path: Path) -> None:
    """A missing tap device gives an error message. The guest starts once that is fixed."""

    async def work() -> None:
        async with asyncio.timeout(120), libvirt_hypervisor(tmp_path) as hypervisor:
            absent = Interface(PORT, "fa:16:3e:00:00:01", "tapabsent")
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (), (absent,)))
            with pytest.raises(RingstackError) as caught:
                await hypervisor.start(SERVER)
            assert caught.value.message
            assert (await observed_state(hypervisor)).power == CRASHED
            present = Interface(PORT, "fa:16:3e:00:00:01", TAP)
            await hypervisor.define(Domain(SERVER, "instance-1", 64, 1, (), (present,)))
            await hypervisor.start(SERVER)
            assert (await observed_state(hypervisor)).power == RUNNING

    asyncio.run(work())
