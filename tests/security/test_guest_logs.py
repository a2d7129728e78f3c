"""Output that a guest can generate without limit is bounded on the host's disk."""

from __future__ import annotations

import asyncio
import os
import re
import signal
from pathlib import Path

import pytest

from computed.agent.guest_files import last_bytes
from computed.agent.libvirt_driver import LOG_BYTES
from computed.agent.libvirtd import LOG_BACKUPS, LOG_BYTES_MAX, rotated_logs
from computed.contract import Domain
from core.real import RealEnv
from networkd.agent.dnsmasq import LOG_BYTES_MAX as DNSMASQ_LOG_BYTES_MAX
from networkd.agent.dnsmasq import Dnsmasqs
from tests.contract.hypervisors import LIBVIRTD, SERVER, Exports, libvirt_hypervisor, libvirtd_of

# 16-bit code that writes a memory segment to the first serial port in an endless loop.
NOISE = bytes.fromhex("fa31c08ed8baf803fcbe007cb90040f36eebf6").ljust(510, b"A") + b"\x55\xaa"


def test_console_log_spans_rotated_files(tmp_path: Path) -> None:
    """The last bytes come from both files, in order."""
    path = str(tmp_path / "log")
    assert last_bytes([*rotated_logs(path), path], 10) == b""
    Path(path).write_bytes(b"789")
    assert last_bytes([*rotated_logs(path), path], 10) == b"789"
    Path(f"{path}.0").write_bytes(b"0123456")
    assert last_bytes([*rotated_logs(path), path], 10) == b"0123456789"
    assert last_bytes([*rotated_logs(path), path], 5) == b"56789"


def test_dnsmasq_logs_are_bounded(tmp_path: Path) -> None:
    """Long logs are truncated, and short ones are kept."""
    for name, size in (("long", DNSMASQ_LOG_BYTES_MAX + 1), ("short", 10)):
        (tmp_path / "space" / name).mkdir(parents=True)
        (tmp_path / "space" / name / "log").write_bytes(b"x" * size)
    Dnsmasqs(RealEnv(1), "space", tmp_path).truncate_logs()
    sizes = {
        log_path.parent.name: log_path.stat().st_size for log_path in tmp_path.glob("space/*/log")
    }
    assert sizes == {"long": 0, "short": 10}


def host_uuid(directory: Path) -> str:
    """Return the host UUID of the libvirtd in a directory."""
    uuid_match = re.search('host_uuid = "(.+)"', (directory / "etc" / "libvirtd.conf").read_text())
    assert uuid_match
    return uuid_match[1]


@pytest.mark.slow
def test_libvirtd_of_older_version_is_replaced(tmp_path: Path) -> None:
    """The old libvirtd outlived a killed cloud and is not configured for virtlogd."""

    async def body() -> None:
        directory = tmp_path / LIBVIRTD
        async with asyncio.timeout(100), libvirt_hypervisor(tmp_path) as hypervisor:
            daemon, uuid = libvirtd_of(tmp_path), host_uuid(directory)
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
def test_guest_that_writes_forever_does_not_fill_disk(tmp_path: Path) -> None:
    """The log is rotated, the console keeps its last MiB, and a killed virtlogd restarts."""

    async def body() -> None:
        exports = Exports(tmp_path, "a")
        with (tmp_path / "a.raw").open("r+b") as disk:
            disk.write(NOISE)
        async with asyncio.timeout(150), libvirt_hypervisor(tmp_path) as hypervisor:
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
            assert (
                sum(log_file.stat().st_size for log_file in written)
                <= (1 + LOG_BACKUPS) * LOG_BYTES_MAX
            )
            await hypervisor.destroy(SERVER)
            assert not list(log.parent.glob(f"{SERVER}.log*"))
            daemon = libvirtd_of(tmp_path)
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
def test_libvirtd_without_virtlogd_is_restarted(tmp_path: Path) -> None:
    """A libvirtd outlives an upgrade. The old one wrote guest logs without virtlogd."""

    async def body() -> None:
        async with libvirt_hypervisor(tmp_path):
            daemon = libvirtd_of(tmp_path)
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
