"""Fake compute hosts, for whole-cloud and scale tests.

Each runs the `computed.agent` agent with an in-memory hypervisor against a real cloud.

Usage: `python -m computed.fakehost --data DIR [--host NAME] [--count N] [--memory-mb M] [--vcpus
V]`.

A fake guest runs as soon as it is started and reports that on its serial console. If the node
was created with `--without compute`, it has no network agent, so the hosts simulate that too.
"""

from __future__ import annotations

import argparse
import asyncio
import os
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from computed.agent.api_client import ComputeApiClient
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.loop import Agent, CommandLog
from computed.agent.meters import measure_forever, open_meters
from computed.agent.rpc import AgentRpc, listen
from computed.contract import Capacity
from core.errors import NotFound, Refused, RingstackError
from core.installation import Installation, host_of
from core.real import RealEnv, make_directory
from core.rpc.service_client import ServiceLink
from core.runtime import daemon
from networkd.agent import simulated

# A task of a higher service that runs for each host, forever. The string is the host's name.
Extension = Callable[[ServiceLink, str, FakeHypervisor], Coroutine[Any, Any, None]]


async def serve(options: argparse.Namespace, *extensions: Extension) -> None:
    """Run the fake hosts until a termination signal arrives."""
    installation = Installation(options.data)
    config, env = installation.config(), RealEnv()
    directory = installation.data / "fakehosts"
    make_directory(directory)
    name = options.host or config.node
    names = [name] if options.count == 1 else [f"{name}-{index}" for index in range(options.count)]
    fakes: list[FakeHypervisor] = []

    def hypervisor_of(server_id: str) -> FakeHypervisor:
        for fake in fakes:
            if server_id in fake.machines:
                return fake
        raise NotFound("NoMachine", "there is no such guest")

    link = ServiceLink.to_api(env, installation)
    rpc_listener = await listen(env, installation, names, AgentRpc(env, hypervisor_of))
    loops: list[Coroutine[Any, Any, None]] = []
    for host_name in names:
        capacity = Capacity(
            options.vcpus, options.memory_mb, 1000, "QEMU", 7002000, host_name, host_of(config)
        )
        fakes.append(FakeHypervisor(env, capacity))
        fakes[-1].migrator.never_converges = options.never_converge
        commands = CommandLog(directory / f"{host_name}.json")
        api = ComputeApiClient(link, host_name)
        loops.append(Agent(host_name, fakes[-1], api, commands).run_forever())
        meters_path, read_statistics = directory / f"{host_name}.meters", fakes[-1].statistics
        meters = partial(
            open_meters, env, host_name, read_statistics, link, meters_path, installation
        )
        loops.append(measure_forever(meters))
        if "compute" in config.without:
            loops.append(simulated.run_forever(link, host_name))
        loops += [extension(link, host_name, fakes[-1]) for extension in extensions]
    tasks = [asyncio.create_task(loop) for loop in loops]
    daemon.report_ready({})
    await daemon.wait_for_stop_or_failure(
        asyncio.create_task(daemon.wait_for_signal(asyncio.Event())), tasks
    )
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    rpc_listener.close()
    link.close()


def check_permissions(installation: Installation, user: int) -> None:
    """Check that `user` is root or the user running the cloud.

    Any other user cannot open the cloud's sockets and would retry forever.

    Raises:
        NotFound: There is no installation.
        Refused: Another user runs the cloud.
        PermissionError: The installation is not readable.
    """
    installation.config()
    if installation.supervisor_pid() and user not in {0, installation.pid_file.stat().st_uid}:
        text = f"another user runs the cloud in {installation.data}: run this command with `sudo`"
        raise Refused("OfAnother", text)


def main() -> None:
    """Parse the command line and run the fake hosts."""
    parser = argparse.ArgumentParser(prog="computed.fakehost")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--host", default="")
    parser.add_argument("--count", type=int, default=1)
    parser.add_argument("--memory-mb", type=int, default=65536)
    parser.add_argument("--vcpus", type=int, default=32)
    parser.add_argument(
        "--never-converge", action="store_true", help="copy memory until an abort or force-complete"
    )
    options = parser.parse_args()
    try:
        check_permissions(Installation(options.data), os.geteuid())
    except RingstackError as error:
        parser.exit(1, f"{error.message}\n")
    except PermissionError as error:
        parser.exit(1, f"{error.filename}: {error.strerror}; run this command with `sudo`\n")
    daemon.run(lambda: serve(options))


if __name__ == "__main__":
    main()
