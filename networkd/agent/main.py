"""The network agent: makes this machine's kernel what the Networking API wants, and answers guests' metadata questions.

`python -m networkd.agent.main --data DIR`. It may die at any time: everything it has made stands and goes on working, and the
next one finds it as it should be.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import resource
from functools import partial
from pathlib import Path

from core.installation import Installation
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from core.runtime import daemon
from core.runtime.netns import host_namespace
from networkd.agent import prerequisites, settings
from networkd.agent.api_client import Control

log = logging.getLogger("ringstack.network")

LOOK_AGAIN_S = 10.0


async def serve(data: Path) -> None:
    """Run until told to stop; without what it needs, say so and look again now and then."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # guests' connections are files too
    installation = Installation(data)
    config = installation.config()
    env = RealEnv()
    stop = asyncio.Event()
    shown: dict[str, float] = {}
    metrics_port = await daemon.serve_metrics(Metrics(lambda: shown))
    missing = prerequisites.missing()
    daemon.report_ready({"metrics": metrics_port})
    waiting = asyncio.create_task(daemon.wait_for_signal(stop))
    said = ""
    while missing and not stop.is_set():
        if said != (said := "; ".join(missing)):
            log.error("there are no networks on this machine: %s", said)
        await asyncio.wait([waiting], timeout=LOOK_AGAIN_S)
        missing = prerequisites.missing()
    if stop.is_set():
        return
    if why := prerequisites.make_room():
        log.warning("%s", why)
    from networkd.agent.host import Host  # the netlink library takes a tenth of a second and 12 MB
    from networkd.agent.loop import Loop
    from networkd.agent.metadata import Metadata
    from networkd.agent.state_file import FILE, Memory

    api = ServiceLink.to_api(env, installation)
    space = host_namespace(installation)
    closed = settings.closed(installation, config)
    told = settings.load(installation.data)
    ground = settings.ground(told, config, space, closed)
    metadata = Metadata(env, api)
    host = Host(env, space, metadata)
    memory = Memory(installation.data / FILE)
    follow = partial(settings.follow_names, settings=told)
    loop = Loop(env, Control(api, config.node), host, ground, memory, shown, follow)
    metadata.owner = loop.owner
    works = (loop.follow(), loop.work(), loop.live())
    tasks = [asyncio.create_task(work) for work in works]
    await daemon.while_running(waiting, tasks)
    for task in tasks:
        task.cancel()
    await metadata.stop()
    api.close()


def main() -> None:
    """Parse arguments and serve."""
    parser = argparse.ArgumentParser(prog="networkd.agent")
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    daemon.run(lambda: serve(arguments.data))


if __name__ == "__main__":
    main()
