"""What keeps a host's agent from waiting for a guest."""

from __future__ import annotations

import asyncio
import socket
import threading
from pathlib import Path

import pytest

from computed.agent import libvirt_loader
from computed.agent.domain_xml import Surroundings
from computed.agent.libvirt_driver import LASTING, THREADS, LibvirtHypervisor, connected
from computed.contract import Capacity
from core.errors import NotFound, Unavailable
from core.real import RealEnv

needs_libvirt = pytest.mark.skipif(
    not (libvirt_loader.DEBIAN / "libvirt.py").exists(), reason=libvirt_loader.PACKAGE
)
CAPACITY = Capacity(1, 1024, 1, "QEMU", 0, "h1")


def test_who_comes_to_a_busy_serial_line_does_not_wait(tmp_path: Path) -> None:
    """QEMU speaks with one client at a time. Each who waited would keep a thread, of which all guests of a host have a few."""
    path = str(tmp_path / "tty")
    with socket.socket(socket.AF_UNIX) as line:
        line.bind(path)
        line.listen(0)
        first = connected(path)
        assert first.getblocking()
        with pytest.raises(NotFound):
            connected(path)
        first.close()


@needs_libvirt
def test_a_host_says_how_it_is_while_guests_keep_others_waiting(tmp_path: Path) -> None:
    """One saves its memory, agents in others do not answer: nobody takes the host for dead. libvirt's own test driver is the host."""

    async def work() -> None:
        around, over = Surroundings("test", str(tmp_path)), threading.Event()
        hypervisor = LibvirtHypervisor(RealEnv(), "test:///default", around, CAPACITY)
        every = [None] * THREADS + [hypervisor._lasting] * LASTING
        waiting = [asyncio.create_task(hypervisor._run(over.wait, one)) for one in every]
        await asyncio.sleep(0)
        try:
            async with asyncio.timeout(60):
                assert len(await hypervisor.observe()) == 1
                assert (await hypervisor.capacity()).hypervisor_version
        finally:
            over.set()
            await asyncio.gather(*waiting)
            hypervisor.close()

    asyncio.run(work())


@needs_libvirt
@pytest.mark.parametrize("gone", [True, False])
def test_a_machine_that_cannot_be_looked_at_has_not_gone(*, gone: bool) -> None:
    """libvirtd ends in the middle of a look: whoever waits for a machine to be off must not hear that there is none."""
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
        hypervisor = LibvirtHypervisor(RealEnv(), "", Surroundings("", ""), CAPACITY)
        hypervisor._connection = Connection()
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
def test_a_guest_that_sleeps_by_itself_is_woken() -> None:
    """Its memory is where it was: there is nothing to start."""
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
        hypervisor = LibvirtHypervisor(RealEnv(), "", Surroundings("", ""), CAPACITY)
        hypervisor._connection = Connection()
        await hypervisor.resume("s1")
        hypervisor.close()

    asyncio.run(work())
    assert woken == ["s1"]
