"""The host agent thaws a frozen guest without any help from the control plane."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.freezer import LEASE_S, RETRY_MAX_S, Freezer
from computed.contract import Capacity, Domain
from core.errors import Unavailable
from tests.support import virtual_time

SERVER = "0b6a8f1e-0000-4000-8000-00000000f001"
NO_AGENT_ERROR = Unavailable("NoAgent", "the guest agent does not respond")


def run(directory: Path, scenario: Callable[[Freezer, FakeHypervisor], Awaitable[None]]) -> None:
    """Run a scenario in virtual time, then check that the guest is thawed and unmarked."""

    async def main(world: virtual_time.World) -> None:
        host = FakeHypervisor(world.env(), Capacity(1, 64, 1, "QEMU", 7, "host"))
        await host.define(Domain(SERVER, "one", 64, 1, guest_agent=True))
        await host.start(SERVER)
        await scenario(Freezer(lambda _: host, directory), host)
        assert not host.machines[SERVER].frozen
        assert list(directory.iterdir()) == []

    virtual_time.run(main)


def test_expired_lease_thaws_the_guest_and_is_reported(tmp_path: Path) -> None:
    async def scenario(freezer: Freezer, host: FakeHypervisor) -> None:
        await freezer.freeze(SERVER, "job")
        await asyncio.sleep(LEASE_S - 1)
        assert host.machines[SERVER].frozen
        await asyncio.sleep(2)
        assert not await freezer.thaw(SERVER, "job")

    run(tmp_path, scenario)


def test_a_repeated_freeze_keeps_its_lease_and_a_stale_thaw_is_ignored(tmp_path: Path) -> None:
    async def scenario(freezer: Freezer, host: FakeHypervisor) -> None:
        for lease_id in ("old", "new", "new"):
            await freezer.freeze(SERVER, lease_id)
        assert host.verbs["freeze"] == 2
        assert not await freezer.thaw(SERVER, "old")
        assert await freezer.thaw(SERVER, "new")

    run(tmp_path, scenario)


def test_a_failed_thaw_is_retried(tmp_path: Path) -> None:
    async def scenario(freezer: Freezer, host: FakeHypervisor) -> None:
        await freezer.freeze(SERVER, "job")
        host.failing["thaw"] = NO_AGENT_ERROR
        assert not await freezer.thaw(SERVER, "job")
        await asyncio.sleep(3600)
        host.failing.clear()
        await asyncio.sleep(RETRY_MAX_S + 1)

    run(tmp_path, scenario)


def test_a_freeze_that_completes_after_its_timeout_is_undone(tmp_path: Path) -> None:
    async def scenario(freezer: Freezer, host: FakeHypervisor) -> None:
        host.failing["freeze"] = NO_AGENT_ERROR
        with pytest.raises(Unavailable):
            await freezer.freeze(SERVER, "job")
        host.machines[SERVER].frozen = True
        await asyncio.sleep(1)

    run(tmp_path, scenario)


def test_restarted_agent_thaws_guests_left_frozen(tmp_path: Path) -> None:
    async def scenario(freezer: Freezer, host: FakeHypervisor) -> None:
        await freezer.freeze(SERVER, "job")
        host.failing["thaw"] = NO_AGENT_ERROR
        await freezer.close()
        host.failing.clear()
        await asyncio.sleep(2 * LEASE_S)
        assert host.machines[SERVER].frozen
        Freezer(lambda _: host, tmp_path).recover()
        await asyncio.sleep(1)

    run(tmp_path, scenario)
