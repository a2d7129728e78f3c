"""Claims, which mute the stale copy of a router that has failed over. Pure.

A host that is cut off from the API keeps its routers, because isolation and a database outage cause
the same errors. The host's kernel also keeps forwarding while its agent is frozen. If the router
has moved, two copies with the same addresses would then compete for the physical network.

A host therefore broadcasts a claim from a router's gateway port whenever the API confirms that the
router belongs to that host. A host that receives another host's claim drops all frames from its own
copy, until it sends a claim itself. Both rules run in the kernel, and need neither the agent nor a
clock. Without the database there are no claims, and every router stays as it is.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from networkd.contract import Network, Router
from networkd.plan import names, values
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import CLAIM_ETHERTYPE, Table
from networkd.plan.router import all_ports

FAMILY, NAME = "bridge", "rs_claims"
FRAME_BYTES = 60  # The minimum of Ethernet.


class BridgedRouter(NamedTuple):
    """A router whose gateway is on a physical network that other hosts can share."""

    router: Router
    gateway_port_id: str
    mac: str
    physical: str


def bridged_routers(
    routers: Iterable[Router], networks: Mapping[str, Network], host_config: HostConfig
) -> list[BridgedRouter]:
    """Return the routers that send claims. A host outside a cluster has none."""
    bridged = []
    for router in routers if host_config.tunnel_address else ():
        gateway = router.gateway
        if gateway is None or (network := networks.get(gateway.network_id)) is None:
            continue
        if network.kind == "flat" and host_config.bridges.get(network.physical):
            mac = values.mac(gateway.mac)
            bridged.append(BridgedRouter(router, gateway.port_id, mac, network.physical))
    return bridged


def _host_tag(host_config: HostConfig) -> str:
    """Return eight hexadecimal digits by which a host recognizes reflections of its own claims."""
    return names.digest(host_config.tunnel_address)[:8]


def frame(bridged: BridgedRouter, host_config: HostConfig) -> bytes:
    """Return the Ethernet frame with which this host claims a router."""
    source = bridged.mac.replace(":", "")
    head = bytes.fromhex(f"{'ff' * 6}{source}{CLAIM_ETHERTYPE:04x}{_host_tag(host_config)}")
    return head.ljust(FRAME_BYTES, b"\0")


def tables(routers: Iterable[BridgedRouter], host_config: HostConfig) -> tuple[Table, ...]:
    """Return the table that mutes and unmutes these routers, or no table if there are none."""
    is_foreign = f"@ll,112,32 != 0x{_host_tag(host_config)}"
    changes: list[tuple[str, str]] = []
    for router, gateway_port_id, mac, physical in routers:
        received = f'iifname "{names.uplink_veth(physical)}" ether saddr {mac} {is_foreign} add'
        sent = f'iifname "{names.bridge_veth(gateway_port_id)}" delete'
        for port in all_ports(router):
            link = names.bridge_veth(port.port_id)
            changes += [(received, link), (sent, link)]
    if not changes:
        return ()
    # A new name discards the elements, so that a router that returns to this host starts unmuted.
    muted = f"muted_{names.digest(repr(changes))}"
    lines = [
        f"set {muted} {{ type ifname; size 65535; flags dynamic; }}",
        "chain claims {",
        *(f'{change} @{muted} {{ "{link}" }}' for change, link in changes),
        "}",
        "chain prerouting { type filter hook prerouting priority -360; policy accept;",
        f"ether type {CLAIM_ETHERTYPE:#06x} jump claims",
        f"iifname @{muted} drop",
        "}",
    ]
    return (Table(FAMILY, NAME, "\n".join(lines)),)
