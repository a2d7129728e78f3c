"""Protection of guests' metadata against machines on a flat network. Pure.

The source address identifies a guest to the metadata service, and only taps check addresses. A
physical machine could otherwise claim a guest's address and read its user data and role key.

The rules cover this host's guests only. A guest on another host may have its lease from this host,
so its requests arrive from the physical network like forged ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from networkd.contract import Network, Port
from networkd.plan import names, values
from networkd.plan.network import METADATA
from networkd.plan.plan import Listener, Table
from networkd.plan.port_security import nft_operand

FAMILY, NAME = "bridge", "rs_spoofing"


def tables(
    networks: Iterable[Network], guests: Iterable[Port], listeners: Mapping[str, Listener]
) -> tuple[Table, ...]:
    """Return the table that drops metadata requests with a local guest's address but from no tap.

    `listeners` is indexed by port ID. The result is empty if no flat network has a local guest.
    """
    flat_ids = {network.id for network in networks if network.kind == "flat"}
    by_network: dict[str, list[str]] = {}
    for port in guests:
        if port.network_id in flat_ids and not port.migrating_to:  # It may be on either host.
            by_network.setdefault(port.network_id, []).extend(ip.address for ip in port.addresses)
    rules = [
        f'oifname "{names.bridge_veth(port_id)}" iifname != "tap*" ip daddr {METADATA} '
        f"ip saddr {nft_operand(addresses)} drop"
        for port_id, listener in sorted(listeners.items())
        if (addresses := values.collapsed(by_network.get(listener.network, ()), 4))
    ]
    if not rules:
        return ()
    head = "chain forward { type filter hook forward priority -360; policy accept;"
    return (Table(FAMILY, NAME, "\n".join([head, *rules, "}"])),)
