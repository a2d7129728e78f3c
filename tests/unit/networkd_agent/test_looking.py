"""The agent's looks at what others do to its host."""

from __future__ import annotations

import asyncio
import resource

import pytest

from core.errors import Unavailable
from core.real import RealEnv
from core.runtime import daemon
from networkd.agent.host import Host
from networkd.agent.kernel import Loaded
from networkd.plan.plan import MACHINE


def test_a_look_that_fails_is_followed_by_another() -> None:
    """Here there is no file left for a question to the kernel. It must not end the agent's work, which would be noticed by nobody."""
    host = Host(RealEnv(), "rs-00000000", None)
    host._kernel._loaded[MACHINE] = Loaded(0, {})

    async def look() -> bool:
        await asyncio.to_thread(int)  # the first thread needs files of its own
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
        try:
            return await host.disturbed()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

    assert asyncio.run(look())


def test_a_daemon_ends_with_its_work() -> None:
    """So its supervisor starts another one."""

    async def fails() -> None:
        raise Unavailable("Kernel", "it is gone")

    async def serve() -> None:
        told = asyncio.create_task(asyncio.sleep(3600))
        works = [asyncio.create_task(one) for one in (asyncio.sleep(3600), fails())]
        await daemon.while_running(told, works)

    with pytest.raises(Unavailable):
        asyncio.run(serve())
