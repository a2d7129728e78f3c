"""Tracked connections that a router's translations no longer allow. Pure.

A connection keeps the translation that it began with. When a floating address or a forwarded port is taken away or given to
another guest, connections by it end, or they would go on to the old one. So do those of a guest whose address is no longer its
own, or the next one to have it would be sent what it never asked for.
"""

from __future__ import annotations

from typing import NamedTuple

from networkd.contract import Router
from networkd.plan.nat import own_address

ANY_PORT = -1


class Flow(NamedTuple):
    """A translated connection: its own direction, then what the answers look like. `ANY_PORT` where there are none."""

    protocol: str
    source: str
    target: str
    target_port: int
    answer_source: str
    answer_port: int
    answer_target: str


class Translations:
    """What a router translates today, to be asked about many connections. `left`: inside addresses that somebody has had to leave."""

    def __init__(self, router: Router, left: frozenset[str] = frozenset()) -> None:
        self._left = left
        self._own, self._translate = own_address(router), router.translate
        self._floating = {(one.outside, one.inside) for one in router.floating}
        self._forwardings = router.forwardings

    def allow(self, flow: Flow) -> bool:
        """The router would translate the connection in the same way today."""
        inward, outward = flow.target != flow.answer_source, flow.source != flow.answer_target
        if inward and (flow.answer_source in self._left or not self._inward(flow)):
            return False
        if not outward:
            return True
        if flow.source in self._left:
            return False
        if flow.answer_target == self._own:  # by the router itself, or a hairpin
            return self._translate or inward
        return (flow.answer_target, flow.source) in self._floating

    def _inward(self, flow: Flow) -> bool:
        return (flow.target, flow.answer_source) in self._floating or any(
            (flow.protocol, flow.target, flow.answer_source)
            == (one.protocol, one.outside, one.inside)
            and one.outside_ports[0] <= flow.target_port <= one.outside_ports[1]
            and flow.answer_port == one.inner(flow.target_port)
            for one in self._forwardings
        )
