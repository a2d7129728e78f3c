"""The network agent of a simulated host, which reports every desired state as applied."""

from __future__ import annotations

import asyncio
import logging

from core.errors import RingstackError
from core.rpc.service_client import ServiceLink
from networkd.agent.api_client import ApiClient
from networkd.contract import HostReport, HostState

log = logging.getLogger("ringstack.network")

HEARTBEAT_S = 4
RETRY_S = 0.5


def report_of(state: HostState) -> HostReport:
    """Return the report of a host that has wired all of its ports and routers."""
    routers = tuple(router.id for router in state.routers)
    ports = [port for network in state.networks for port in network.ports]
    return HostReport(
        state.version,
        ports=tuple(sorted(state.local_ids - set(routers))),
        routers=routers,
        migrating_ports={port.id: port.migrating_to for port in ports if port.migrating_to},
    )


async def run_forever(link: ServiceLink, host: str) -> None:
    """Register the host, and report after each change and as a heartbeat."""
    api, state = ApiClient(link, host), HostState("", host)
    while True:
        try:
            await api.report(report_of(state))
            reply = await api.poll_desired_state(state.version, HEARTBEAT_S)
            if reply.version != state.version:  # After a timeout, the reply has only the version.
                state = reply
        except RingstackError as error:
            log.warning("failed to exchange the network state: %s", error.message)
            await asyncio.sleep(RETRY_S)
