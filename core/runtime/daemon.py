"""Start-up and shutdown code shared by all daemons.

A daemon reports readiness to its supervisor through an inherited pipe and serves metrics on a
loopback port. It stops cleanly on SIGTERM or SIGINT, and exits when its supervisor exits.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import os
import resource
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

import msgspec
import uvloop

from core.http.server import HttpServer
from core.observability import audit, log
from core.observability.metrics import Metrics
from core.rpc.link import FrameServer
from core.rpc.mtls import Trust
from core.runtime import daemon_log
from core.runtime.daemon_state import WAITING
from core.runtime.malloc_tuning import trim_heap, trim_heap_when_idle
from core.runtime.parent_death import ALIVE_FD, LISTEN_FD, PARENT, exit_with_parent

READY_FD = "RINGSTACK_READY_FD"
MEMBERSHIP_POLL_S = 0.5
HEARTBEAT_S = 2.0
# Next to a CPU-bound thread, an RPC takes 0.5 ms, against 10 ms with Python's 5 ms default.
SWITCH_S = 0.0002


async def serve_metrics(metrics: Metrics) -> int:
    """Serve metrics on a loopback port and return the port number."""
    return await HttpServer(metrics.handle).listen("127.0.0.1", 0)


def inherited_listener() -> socket.socket | None:
    """Return the listening socket that the supervisor holds for this daemon, if any."""
    fd = os.environ.pop(LISTEN_FD, "")
    return socket.socket(fileno=int(fd)) if fd else None


def report_ready(ports: dict[str, int]) -> None:
    """Report readiness and the listening ports to the supervisor."""
    fd = os.environ.pop(READY_FD, None)
    if fd is not None:
        trim_heap()  # The buffers of the start-up are free now.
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
    """Send periodic heartbeats to the supervisor to show that the event loop runs."""
    fd_value = os.environ.pop(ALIVE_FD, "")
    if not fd_value:
        return
    fd = int(fd_value)
    os.set_inheritable(fd, False)
    os.set_blocking(fd, False)
    while True:
        with contextlib.suppress(OSError):  # Do not block if the supervisor is not reading.
            os.write(fd, b".")
        await asyncio.sleep(HEARTBEAT_S)


async def watch_membership(trust: Trust, server: FrameServer) -> None:
    """Periodically close the connections of nodes that were removed from the cluster."""
    while True:
        await asyncio.sleep(MEMBERSHIP_POLL_S)
        trust.refresh()
        server.drop_removed()


async def wait_for_signal(stop: asyncio.Event) -> None:
    """Wait for SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    await stop.wait()


async def wait_for_stop_or_failure(
    stop_task: asyncio.Task[None], tasks: Iterable[asyncio.Task[None]]
) -> None:
    """Wait for the stop task, and re-raise the error of any failed background task.

    Background tasks are meant to run forever. Restarting the process is better than running it with
    one of them dead.
    """
    done, _ = await asyncio.wait([stop_task, *tasks], return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()


def tune_gc() -> None:
    """Freeze existing objects and raise the garbage collection thresholds.

    Objects that exist at this point live as long as the process.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)


def run(main: Callable[[], Awaitable[None]]) -> None:
    """Set up logging and parent monitoring, then run `main` in the event loop."""
    log.setup()
    # The kernel's parent-death signal follows the thread that started this process. A daemon that
    # an arbitrary program started would stop silently when that thread ends, so it is opt-in.
    if parent := os.environ.get(PARENT):
        exit_with_parent(parent)
    sys.setswitchinterval(SWITCH_S)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Client connections use most of the descriptors.
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    if READY_FD in os.environ:  # Child processes must not hold the pipe open.
        os.set_inheritable(int(os.environ[READY_FD]), False)

    async def body() -> None:
        tune_gc()
        loop = asyncio.get_running_loop()
        background_tasks = [
            loop.create_task(send_heartbeats()),
            loop.create_task(trim_heap_when_idle()),
        ]
        if log_path := daemon_log.supervised_log():
            settings = daemon_log.apply_settings(log_path)
            background_tasks.append(loop.create_task(daemon_log.rotate_forever(log_path, settings)))
        await main()
        audit.sync(audit.AUDIT.take_unsynced())
        for task in background_tasks:
            task.cancel()

    uvloop.run(body())


def parse_data_directory(program: str) -> Path:
    """Parse a command line whose only option is `--data`, and return that directory."""
    parser = argparse.ArgumentParser(prog=program)
    parser.add_argument("--data", type=Path, required=True)
    data: Path = parser.parse_args().data
    return data
