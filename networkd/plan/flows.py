"""Detection of tracked connections that a router's translations no longer allow. Pure.

A connection keeps its initial translation. When a floating IP or port forwarding is removed or
reassigned, its connections must be deleted, or they would still reach the old guest. The same
applies when a guest loses an address, because the next owner would otherwise receive unsolicited
traffic.
"""

from __future__ import annotations

from typing import NamedTuple

from networkd.contract import Router
from networkd.plan.nat import snat_address

ANY_PORT = -1


class Flow(NamedTuple):
    """A translated connection: its original direction, then its reply direction.

    Ports are `ANY_PORT` if the protocol has none.
    """

    protocol: str
    source: str
    target: str
    target_port: int
    reply_source: str
    reply_port: int
    reply_target: str


class Translations:
    """A router's current translations, prepared for checking many connections.

    `released` holds the internal addresses that have been removed from their ports.
    """

    def __init__(self, router: Router, released: frozenset[str] = frozenset()) -> None:
        self._released = released
        self._snat_address, self._snat_enabled = snat_address(router), router.translate
        self._floating = {
            (floating_ip.outside, floating_ip.inside) for floating_ip in router.floating
        }
        self._forwardings = router.forwardings

    def allow(self, flow: Flow) -> bool:
        """Return True if the router would still translate the connection the same way."""
        is_dnat, is_snat = flow.target != flow.reply_source, flow.source != flow.reply_target
        if is_dnat and (flow.reply_source in self._released or not self._allows_dnat(flow)):
            return False
        if not is_snat:
            return True
        if flow.source in self._released:
            return False
        if flow.reply_target == self._snat_address:  # SNAT to the router's address, or a hairpin.
            return self._snat_enabled or is_dnat
        return (flow.reply_target, flow.source) in self._floating

    def _allows_dnat(self, flow: Flow) -> bool:
        return (flow.target, flow.reply_source) in self._floating or any(
            (flow.protocol, flow.target, flow.reply_source)
            == (forwarding.protocol, forwarding.outside, forwarding.inside)
            and forwarding.outside_ports[0] <= flow.target_port <= forwarding.outside_ports[1]
            and flow.reply_port == forwarding.internal_port(flow.target_port)
            for forwarding in self._forwardings
        )
