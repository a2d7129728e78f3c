"""Protection against stale copies of ports that have moved to another host. Pure.

A host that was frozen or cut off returns with the guests and routers that have since been started
elsewhere. Until its agents remove them, they send frames with the same MACs as their successors.
The other hosts drop those frames before a tunnel or a bridge can learn from them.

A physical switch cannot be protected in this way. `networkd.plan.router_claims` therefore mutes a
stale router on its own host.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from networkd.contract import Network, is_guest
from networkd.plan import names, values
from networkd.plan.plan import StaleSender, Table

FAMILY, NAME = "bridge", "rs_stale"


def tunnel_senders(networks: Iterable[Network]) -> frozenset[StaleSender]:
    """Return the sources of tunnel frames that must be dropped, omitting invalid entries."""
    senders = set()
    for network in networks:
        for stale in network.stale_ports if network.kind == "vxlan" else ():
            with suppress(ValueError):
                address = values.address(stale.tunnel_address)
                senders.add(StaleSender(address, network.number, values.mac(stale.mac)))
    return frozenset(senders)


def _local_port_ids(network: Network, host: str) -> set[str]:
    """Return the guest ports of `host` on a flat network that have a stale copy elsewhere."""
    if network.kind != "flat" or not network.stale_ports:
        return set()
    stale_ids = {stale.port_id for stale in network.stale_ports}
    return {port.id for port in network.ports if port.id in stale_ids and is_guest(port, host)}


def uplink_tables(networks: Iterable[Network], host: str) -> tuple[Table, ...]:
    """Return the table that drops frames from physical networks with the MAC of a moved port.

    The result is empty if no guest of `host` has a stale copy on a physical network.
    """
    rules = set()
    for network in networks:
        port_ids = _local_port_ids(network, host)
        for stale in network.stale_ports:
            with suppress(ValueError):
                if stale.port_id in port_ids:
                    uplink, mac = names.uplink_veth(network.physical), values.mac(stale.mac)
                    rules.add(f'iifname "{uplink}" ether saddr {mac} drop')
    if not rules:
        return ()
    head = "chain prerouting { type filter hook prerouting priority -360; policy accept;"
    return (Table(FAMILY, NAME, "\n".join([head, *sorted(rules), "}"])),)
