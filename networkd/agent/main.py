"""Entry point of the network agent, which also serves metadata to guests.

The agent applies the Networking API's desired state to this machine's kernel. Run it with `python
-m networkd.agent.main --data DIR`. It may crash at any time: everything that it created keeps
working, and the next agent adopts it.
"""

from __future__ import annotations

import asyncio
import logging
import resource
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from core.installation import Installation, host_of
from core.observability.metric_catalog import Sample
from core.observability.metrics import Metrics
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from core.runtime import daemon
from core.runtime.netns import host_namespace
from networkd.agent import prerequisites, settings
from networkd.agent.api_client import ApiClient

if TYPE_CHECKING:
    from networkd.agent.loop import AgentContext

# A task of a higher service that runs in this process, forever.
Extension = Callable[["AgentContext"], Coroutine[None, None, None]]

log = logging.getLogger("ringstack.network")

PREREQUISITE_POLL_S = 10.0


async def serve(data: Path, *extensions: Extension) -> None:
    """Run the agent until it is signalled to stop.

    While prerequisites are missing, log them and check again periodically.
    """
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Each guest connection uses a file descriptor.
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    installation = Installation(data)
    config = installation.config()
    env = RealEnv()
    stop = asyncio.Event()
    samples: list[Sample] = []
    extension_samples: list[Sample] = []
    metrics_port = await daemon.serve_metrics(Metrics(lambda: samples + extension_samples))
    missing = prerequisites.missing()
    daemon.report_ready({"metrics": metrics_port})
    stop_task = asyncio.create_task(daemon.wait_for_signal(stop))
    last_message = ""
    while missing and not stop.is_set():
        if last_message != (last_message := "; ".join(missing)):
            log.error("networking is unavailable on this machine: %s", last_message)
        await asyncio.wait([stop_task], timeout=PREREQUISITE_POLL_S)
        missing = prerequisites.missing()
    if stop.is_set():
        return
    if problem := prerequisites.raise_neighbour_limits():
        log.warning("%s", problem)
    # Imported late, because the netlink library costs 0.1 s and 12 MB.
    from networkd.agent.host import Host
    from networkd.agent.loop import AgentContext, Loop
    from networkd.agent.metadata import MetadataProxy
    from networkd.agent.s3_relay import S3Relay
    from networkd.agent.state_file import FILE, StateFile

    api = ServiceLink.to_api(env, installation)
    space = host_namespace(installation)
    closed_ports = settings.internal_port_ranges(installation, config)
    host_config = settings.build_host_config(config.network, config, space, closed_ports)
    s3_relay = S3Relay(host_of(config).strip("[]"), config.object_port)
    metadata = MetadataProxy(env, api, s3_relay)
    host = Host(env, space, metadata)
    state_file = StateFile(installation.data / FILE)
    refresh_config = partial(settings.with_current_name_servers, settings=config.network)
    loop = Loop(
        env, ApiClient(api, config.node), host, host_config, state_file, samples, refresh_config
    )
    metadata.owner = loop.owner
    metadata.machine_owner = lambda network, ip: loop.metadata_ports.machines.get((network, ip))
    s3_relay.project_of = lambda port_id: loop.metadata_ports.projects.get(port_id, "")
    context = AgentContext(env, api, config.node, space, loop, extension_samples)
    coroutines = (
        loop.poll_forever(),
        loop.reconcile_forever(),
        loop.heartbeat_forever(),
        loop.claims.run_forever(),
        *(extension(context) for extension in extensions),
    )
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    await daemon.wait_for_stop_or_failure(stop_task, tasks)
    for task in tasks:
        task.cancel()
    await metadata.stop()
    api.close()


def main(*extensions: Extension) -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("networkd.agent")
    daemon.run(lambda: serve(data, *extensions))


if __name__ == "__main__":
    main()
