"""Tests that a host's agent never blocks on a guest."""

from __future__ import annotations

import asyncio
import socket
import threading
from pathlib import Path

import pytest

from computed.agent import libvirt_loader
from computed.agent.domain_xml import HostSettings
from computed.agent.libvirt_driver import LibvirtHypervisor, connect_console
from computed.agent.libvirt_session import GUEST_CALLS_MAX
from computed.contract import Capacity
from core.errors import NotFound, Unavailable
from core.real import RealEnv

needs_libvirt = pytest.mark.skipif(not libvirt_loader.is_installed(), reason=libvirt_loader.PACKAGE)
CAPACITY = Capacity(1, 1024, 1, "QEMU", 0, "h1")


def test_connecting_to_a_busy_serial_socket_does_not_block(tmp_path: Path) -> None:
    """QEMU serves one client at a time.

    Each waiting client would hold one of the few threads that all guests share.
    """
    path = str(tmp_path / "tty")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen(0)
        first = connect_console(path)
        assert first.getblocking()
        with pytest.raises(NotFound):
            connect_console(path)
        first.close()


@needs_libvirt
def test_host_reports_status_while_guest_calls_block(tmp_path: Path) -> None:
    """A guest saving its memory or unresponsive guest agents must not make the host look dead.

    The test uses libvirt's test driver.
    """

    async def work() -> None:
        settings, release = HostSettings("test", str(tmp_path)), threading.Event()
        hypervisor = LibvirtHypervisor(RealEnv(), "test:///default", settings, CAPACITY)
        [server_id] = await hypervisor.observe()
        calls = (
            hypervisor._on_guest(server_id, lambda _: release.wait())
            for _ in range(8 * GUEST_CALLS_MAX)
        )
        waiting = list(map(asyncio.create_task, calls))
        await asyncio.sleep(0)
        try:
            async with asyncio.timeout(60):
                assert len(await hypervisor.observe()) == 1
                assert (await hypervisor.capacity()).hypervisor_version
        finally:
            release.set()
            await asyncio.gather(*waiting)
            hypervisor.close()

    asyncio.run(work())


@needs_libvirt
@pytest.mark.parametrize("gone", [True, False])
def test_unreadable_domain_is_not_reported_as_missing(
    monkeypatch: pytest.MonkeyPatch, *, gone: bool
) -> None:
    """A libvirtd exit during a poll must not make the domain look missing.

    Callers may be waiting for it to power off.
    """
    libvirt = libvirt_loader.load()

    class Domain:
        def UUIDString(self) -> str:
            error = libvirt.libvirtError("")
            error.err = (libvirt.VIR_ERR_NO_DOMAIN if gone else libvirt.VIR_ERR_RPC, 0, "cut off")
            raise error

    class Connection:
        def isAlive(self) -> bool:
            return True

        def listAllDomains(self) -> list[Domain]:
            return [Domain()]

        def close(self) -> None:
            pass

    async def work() -> None:
        hypervisor = LibvirtHypervisor(RealEnv(), "", HostSettings("", ""), CAPACITY)
        monkeypatch.setattr(libvirt, "open", lambda _: Connection())
        try:
            if gone:
                assert await hypervisor.observe() == {}
            else:
                with pytest.raises(Unavailable, match="cut off"):
                    await hypervisor.observe()
        finally:
            hypervisor.close()

    asyncio.run(work())


@needs_libvirt
def test_resume_wakes_a_guest_that_suspended_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    """The guest's memory is intact, so it needs a wake-up instead of a start."""
    libvirt = libvirt_loader.load()
    woken: list[str] = []

    class Domain:
        def state(self) -> tuple[int, int]:
            return libvirt.VIR_DOMAIN_PMSUSPENDED, 0

        def isActive(self) -> bool:
            return True

        def pMWakeup(self) -> None:
            woken.append("s1")

    class Connection:
        def isAlive(self) -> bool:
            return True

        def lookupByUUIDString(self, _: str) -> Domain:
            return Domain()

        def close(self) -> None:
            pass

    async def work() -> None:
        hypervisor = LibvirtHypervisor(RealEnv(), "", HostSettings("", ""), CAPACITY)
        monkeypatch.setattr(libvirt, "open", lambda _: Connection())
        await hypervisor.resume("s1")
        hypervisor.close()

    asyncio.run(work())
    assert woken == ["s1"]
