"""The check that floating IPs stay reachable after a router fails over to another host."""

from __future__ import annotations

from collections.abc import Sequence

from core.installation import Installation
from ringstack.cli.api_client import Body, OpenStack

GUIDE_PATH = "docs/operations/virtual-ip.md"


async def floating_ip_warnings(installation: Installation) -> list[str]:
    """Return one message for each host that lacks a network setting for router failover.

    Raises:
        RingstackError: The APIs do not respond.
    """
    if "network" in installation.config().without:
        return []
    cloud = OpenStack(installation)
    await cloud.log_in()
    networks = await cloud.call("GET", "/network/v2.0/networks?router:external=true")
    agents = await cloud.call("GET", "/network/v2.0/agents")
    return missing_bridges(networks["networks"], agents["agents"])


def missing_bridges(external_networks: Sequence[Body], agents: Sequence[Body]) -> list[str]:
    """Return the warnings for the external networks and agents that the Networking API lists. Pure.

    A host whose L3 agent is disabled receives no routers, and needs no bridge.
    """
    physicals = {
        network["provider:physical_network"]
        for network in external_networks
        if network["provider:network_type"] == "flat"
    }
    routing_hosts = {
        agent["host"]
        for agent in agents
        if agent["agent_type"] == "L3 agent" and agent["admin_state_up"]
    }
    warnings = []
    for agent in sorted(agents, key=lambda entry: str(entry["host"])):
        bridges = agent["configurations"].get("bridge_mappings")
        if bridges is None or agent["host"] not in routing_hosts:
            continue
        warnings += [
            f"node {agent['host']} has no bridge to the physical network {physical!r}, so "
            "other machines cannot reach the floating IPs of a router on that node: add "
            f'`{physical} = "BRIDGE"` to its setting `network.bridges` (see {GUIDE_PATH})'
            for physical in sorted(physicals)
            if not bridges.get(physical)
        ]
    if physicals and len(routing_hosts) == 1:
        warnings.append(
            f"only node {min(routing_hosts)} runs routers, so floating IPs stop with that node: "
            f"run the network agent on a second node (see {GUIDE_PATH})"
        )
    return warnings
