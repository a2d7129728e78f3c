"""What every daemon of ours does at its start and end.

A daemon tells its supervisor that it is ready through an inherited pipe, listens for metrics on a loopback
port, stops cleanly on SIGTERM or SIGINT, and goes when its supervisor goes.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import resource
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable

import msgspec
import uvloop

from core.http.server import HttpServer
from core.observability import log
from core.observability.metrics import Metrics
from core.rpc.link import FrameServer
from core.rpc.mtls import Trust
from core.runtime.daemon_state import WAITING
from core.runtime.malloc_tuning import trim_heap_when_idle
from core.runtime.parent_death import ALIVE_FD, LISTEN_FD, PARENT, exit_with_parent

READY_FD = "RINGSTACK_READY_FD"
FOLLOW_S = 0.5
BEAT_S = 2.0
SWITCH_S = 0.0002  # a call between processes beside a thread that computes took 10 ms with Python's 5, and takes 0.5


async def serve_metrics(metrics: Metrics) -> int:
    """Listen on a loopback port for scrapes; returns the port."""
    return await HttpServer(metrics.handle).listen("127.0.0.1", 0)


def inherited_listener() -> socket.socket | None:
    """The listening socket that the supervisor shares among the proxies, if there is one."""
    fd = os.environ.pop(LISTEN_FD, "")
    return socket.socket(fileno=int(fd)) if fd else None


def report_ready(ports: dict[str, int]) -> None:
    """Tell the supervisor that this process serves, and on which ports."""
    fd = os.environ.pop(READY_FD, None)
    if fd is not None:
        os.write(int(fd), msgspec.json.encode(ports))
        os.close(int(fd))


def report_waiting(dependency: str) -> None:
    """Report to the supervisor that start-up is blocked by an external dependency.

    The supervisor then starts the other daemons without this one. Call `report_ready` later.

    Args:
        dependency: A noun phrase for `ringstack status`, such as "the database".
    """
    if (fd := os.environ.get(READY_FD)) is not None:
        os.write(int(fd), WAITING + " ".join(dependency.split())[:300].encode() + b"\n")


async def send_heartbeats() -> None:
    """Tell the supervisor again and again that the event loop goes round."""
    told = os.environ.pop(ALIVE_FD, "")
    if not told:
        return
    fd = int(told)
    os.set_inheritable(fd, False)
    os.set_blocking(fd, False)
    while True:
        with contextlib.suppress(OSError):  # a supervisor that does not listen is no reason to wait
            os.write(fd, b".")
        await asyncio.sleep(BEAT_S)


async def watch_membership(trust: Trust, server: FrameServer) -> None:
    """Cut the links of nodes soon after they were removed."""
    while True:
        await asyncio.sleep(FOLLOW_S)
        trust.refresh()
        server.drop_removed()


async def wait_for_signal(stop: asyncio.Event) -> None:
    """Wait for SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    await stop.wait()


async def while_running(told: asyncio.Task[None], works: Iterable[asyncio.Task[None]]) -> None:
    """Wait until told to stop. Raises what has ended one of the works, which go on for ever.

    A new process does better than one that only seems to work.
    """
    done, _ = await asyncio.wait([told, *works], return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()


def collect_rarely() -> None:
    """Let the garbage collector pass over what is there already, which lives for ever, and look seldom at the rest."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)


def run(main: Callable[[], Awaitable[None]]) -> None:
    """Run a daemon: logs, parent watch, event loop."""
    log.setup()
    # The kernel's parent-death signal follows the thread that started this process. A daemon that
    # an arbitrary program started would stop silently when that thread ends, so it is opt-in.
    if parent := os.environ.get(PARENT):
        exit_with_parent(parent)
    sys.setswitchinterval(SWITCH_S)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # of which clients take the most
    if READY_FD in os.environ:  # what this daemon starts must not hold the pipe open
        os.set_inheritable(int(os.environ[READY_FD]), False)

    async def body() -> None:
        collect_rarely()
        loop = asyncio.get_running_loop()
        beside = [loop.create_task(send_heartbeats()), loop.create_task(trim_heap_when_idle())]
        await main()
        for task in beside:
            task.cancel()

    uvloop.run(body())
