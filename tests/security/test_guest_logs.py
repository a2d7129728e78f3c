"""What a guest can write for ever has an end on its host's disk."""

from __future__ import annotations

import asyncio
import os
import re
import signal
from pathlib import Path

import pytest

from computed.agent.libvirt_driver import LOG_BYTES, last_bytes
from computed.agent.libvirtd import LOG_BYTES_MAX, LOGS_OLD, Libvirtd, old_logs
from computed.contract import Domain
from core.real import RealEnv
from networkd.agent.dnsmasq import LOG_BYTES_MAX as DNSMASQ_LOG_BYTES_MAX
from networkd.agent.dnsmasq import Dnsmasqs
from tests.contract.test_hypervisor import LIBVIRTD, SERVER, Exports, by_libvirt

# 16-bit code that sends a segment of memory to the first serial port, again and again
NOISE = bytes.fromhex("fa31c08ed8baf803fcbe007cb90040f36eebf6").ljust(510, b"A") + b"\x55\xaa"


def test_a_log_goes_on_where_it_was_begun_anew(tmp_path: Path) -> None:
    """The console's last lines are those of both files, in order."""
    path = str(tmp_path / "log")
    assert last_bytes([*old_logs(path), path], 10) == b""
    Path(path).write_bytes(b"789")
    assert last_bytes([*old_logs(path), path], 10) == b"789"
    Path(f"{path}.0").write_bytes(b"0123456")
    assert last_bytes([*old_logs(path), path], 10) == b"0123456789"
    assert last_bytes([*old_logs(path), path], 5) == b"56789"


def test_what_guests_make_dnsmasq_write_is_bounded(tmp_path: Path) -> None:
    """Long logs are begun anew, short ones stay."""
    for name, size in (("long", DNSMASQ_LOG_BYTES_MAX + 1), ("short", 10)):
        (tmp_path / "space" / name).mkdir(parents=True)
        (tmp_path / "space" / name / "log").write_bytes(b"x" * size)
    Dnsmasqs(RealEnv(1), "space", tmp_path).bound_logs()
    sizes = {one.parent.name: one.stat().st_size for one in tmp_path.glob("space/*/log")}
    assert sizes == {"long": 0, "short": 10}


def host_uuid(directory: Path) -> str:
    """That of the libvirtd in a directory."""
    found = re.search('host_uuid = "(.+)"', (directory / "etc" / "libvirtd.conf").read_text())
    assert found
    return found[1]


@pytest.mark.slow
def test_a_libvirtd_of_an_older_version_is_replaced(tmp_path: Path) -> None:
    """It outlives the cloud that was killed, and knows nothing of a virtlogd."""

    async def body() -> None:
        directory = tmp_path / LIBVIRTD
        async with asyncio.timeout(100), by_libvirt(tmp_path) as hypervisor:
            daemon, uuid = Libvirtd(directory, ""), host_uuid(directory)
            first = daemon.pid()
            await daemon.start(uuid)
            assert daemon.pid() == first
            os.kill(int((directory / "virtlogd.pid").read_text()), signal.SIGKILL)
            settings = directory / "etc" / "qemu.conf"
            settings.write_text(settings.read_text().replace('"logd"', '"file"'))
            (directory / "etc" / "virtlogd.conf").unlink()
            await daemon.start(uuid)
            assert daemon.pid() not in {0, first}
            assert '"logd"' in settings.read_text()
            assert await hypervisor.observe() == {}

    asyncio.run(body())


@pytest.mark.long
@pytest.mark.slow
def test_a_guest_that_writes_for_ever_fills_no_disk(tmp_path: Path) -> None:
    """Its log is begun anew, the console still has its last MiB, and a virtlogd that was killed comes back."""

    async def body() -> None:
        exports = Exports(tmp_path, "a")
        with (tmp_path / "a.raw").open("r+b") as disk:
            disk.write(NOISE)
        await exports.ready()
        async with asyncio.timeout(150), by_libvirt(tmp_path) as hypervisor:
            domain = Domain(
                SERVER, "noisy", memory_mb=64, vcpus=1, disks=(exports.disk("a", "vda", 0),)
            )
            await hypervisor.define(domain)
            await hypervisor.start(SERVER)
            log = tmp_path / "m" / f"{SERVER}.log"
            old = Path(f"{log}.0")
            while not old.exists():
                await asyncio.sleep(0.1)
            assert len(await hypervisor.console_log(SERVER)) == LOG_BYTES
            first = old.stat().st_ino
            while old.stat().st_ino == first:
                await asyncio.sleep(0.1)
            written = list(log.parent.glob(f"{SERVER}.log*"))
            assert sum(one.stat().st_size for one in written) <= (1 + LOGS_OLD) * LOG_BYTES_MAX
            await hypervisor.destroy(SERVER)
            assert not list(log.parent.glob(f"{SERVER}.log*"))
            daemon = Libvirtd(tmp_path / LIBVIRTD, "")
            pid = int((tmp_path / LIBVIRTD / "virtlogd.pid").read_text())
            os.kill(pid, signal.SIGKILL)
            while Path(f"/proc/{pid}/exe").exists():
                await asyncio.sleep(0.01)
            await daemon.start(host_uuid(tmp_path / LIBVIRTD))
            assert int((tmp_path / LIBVIRTD / "virtlogd.pid").read_text()) != pid
            await hypervisor.define(domain)
            await hypervisor.start(SERVER)
        exports.close()

    asyncio.run(body())


@pytest.mark.slow
def test_a_libvirtd_of_an_older_version_is_started_anew(tmp_path: Path) -> None:
    """It outlives the agent, also in an upgrade: it was told to write guests' logs itself, and knows of no virtlogd."""

    async def body() -> None:
        async with by_libvirt(tmp_path):
            daemon = Libvirtd(tmp_path / LIBVIRTD, "")
            before, etc = daemon.pid(), tmp_path / LIBVIRTD / "etc"
            logger = int((tmp_path / LIBVIRTD / "virtlogd.pid").read_text())
            os.kill(logger, signal.SIGKILL)
            while Path(f"/proc/{logger}/exe").exists():
                await asyncio.sleep(0.01)
            (etc / "virtlogd.conf").unlink()
            (etc / "qemu.conf").write_text('stdio_handler = "file"\n')
            await daemon.start(SERVER)
            assert daemon.pid() not in {0, before}
            assert "logd" in (etc / "qemu.conf").read_text()

    asyncio.run(body())
