"""Tests for the agent's polling for external changes to its host."""

from __future__ import annotations

import asyncio
import resource

import pytest

from core.errors import Unavailable
from core.real import RealEnv
from core.runtime import daemon
from networkd.agent.host import Host
from networkd.agent.kernel import LoadedTables
from networkd.plan.plan import MACHINE


def test_failed_poll_does_not_stop_the_agent() -> None:
    """The kernel query fails because no file descriptor is left.

    The failure must not silently end the agent's work.
    """
    host = Host(RealEnv(), "rs-00000000", None)
    host._kernel._loaded[MACHINE] = LoadedTables(0, {})

    async def poll() -> bool:
        await asyncio.to_thread(int)  # The first thread needs its own file descriptors.
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
        try:
            return await host.has_drifted()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

    assert asyncio.run(poll())


def test_daemon_exits_when_a_task_fails() -> None:
    """The supervisor then starts a new process."""

    async def fails() -> None:
        raise Unavailable("Kernel", "it is gone")

    async def serve() -> None:
        stop_signal = asyncio.create_task(asyncio.sleep(3600))
        tasks = [asyncio.create_task(coroutine) for coroutine in (asyncio.sleep(3600), fails())]
        await daemon.wait_for_stop_or_failure(stop_signal, tasks)

    with pytest.raises(Unavailable):
        asyncio.run(serve())
