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
    answer_source: str
    answer_port: int
    answer_target: str


class Translations:
    """A router's current translations, prepared for checking many connections.

    `left` holds the internal addresses that have been removed from their ports.
    """

    def __init__(self, router: Router, released: frozenset[str] = frozenset()) -> None:
        self._left = released
        self._own, self._translate = snat_address(router), router.translate
        self._floating = {
            (floating_ip.outside, floating_ip.inside) for floating_ip in router.floating
        }
        self._forwardings = router.forwardings

    def allow(self, flow: Flow) -> bool:
        """Return True if the router would still translate the connection the same way."""
        is_dnat, is_snat = flow.target != flow.answer_source, flow.source != flow.answer_target
        if is_dnat and (flow.answer_source in self._left or not self._inward(flow)):
            return False
        if not is_snat:
            return True
        if flow.source in self._left:
            return False
        if flow.answer_target == self._own:  # SNAT to the router's address, or a hairpin.
            return self._translate or is_dnat
        return (flow.answer_target, flow.source) in self._floating

    def _inward(self, flow: Flow) -> bool:
        return (flow.target, flow.answer_source) in self._floating or any(
            (flow.protocol, flow.target, flow.answer_source)
            == (forwarding.protocol, forwarding.outside, forwarding.inside)
            and forwarding.outside_ports[0] <= flow.target_port <= forwarding.outside_ports[1]
            and flow.answer_port == forwarding.inner(flow.target_port)
            for forwarding in self._forwardings
        )
