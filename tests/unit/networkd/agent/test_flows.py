"""Tests for which connections are dropped when a router's NAT changes."""

from __future__ import annotations

from networkd.contract import FloatingIp, Forwarding, Router, RouterPort
from networkd.plan.flows import ANY_PORT, Flow, Translations

ROUTER_IP, FLOATING, INSIDE, CLIENT = "203.0.113.10", "203.0.113.50", "10.0.0.5", "203.0.113.1"
GATEWAY = RouterPort("p", "n", "fa:16:3e:00:00:01", ((ROUTER_IP, 24),))


def flow(
    source: str,
    target: str,
    reply_source: str,
    reply_target: str,
    ports: tuple[int, int] = (80, 80),
) -> Flow:
    return Flow("tcp", source, target, ports[0], reply_source, ports[1], reply_target)


INBOUND = flow(CLIENT, FLOATING, INSIDE, CLIENT)
OUTBOUND = flow(INSIDE, CLIENT, CLIENT, FLOATING)
SNAT = flow(INSIDE, CLIENT, CLIENT, ROUTER_IP)
HAIRPIN = flow("10.0.0.6", FLOATING, INSIDE, ROUTER_IP)
FORWARDED = flow(CLIENT, ROUTER_IP, INSIDE, CLIENT, (2222, 22))


def router(inside: str = INSIDE, outside: str = FLOATING, **other: object) -> Router:
    floating = (FloatingIp("f", outside, inside),)
    return Router("r", gateway=GATEWAY, floating=floating, **other)


def stale_flows(flows: list[Flow], translations: Router, *released_addresses: str) -> list[Flow]:
    allow = Translations(translations, frozenset(released_addresses)).allow
    return [connection for connection in flows if not allow(connection)]


def test_flows_with_unchanged_translation_are_not_stale() -> None:
    """The cases are inbound, outbound, shared SNAT and hairpin connections."""
    assert stale_flows([INBOUND, OUTBOUND, SNAT, HAIRPIN], router()) == []


def test_removed_or_moved_floating_ip_drops_its_connections() -> None:
    """Connections through the router's own address survive."""
    for changed in (
        router("10.0.0.9"),
        router(outside="203.0.113.51"),
        Router("r", gateway=GATEWAY),
    ):
        dropped = stale_flows([INBOUND, OUTBOUND, SNAT, HAIRPIN], changed)
        assert [connection.target for connection in dropped] == [FLOATING, CLIENT, FLOATING]


def test_disabling_snat_drops_snat_connections() -> None:
    """Hairpin connections to a floating IP survive, because their replies still need SNAT."""
    assert stale_flows([INBOUND, OUTBOUND, SNAT, HAIRPIN], router(translate=False)) == [SNAT]


def test_released_address_drops_its_connections() -> None:
    """The address's next user must not receive the replies. Other connections survive."""
    flows = [INBOUND, OUTBOUND, SNAT, HAIRPIN]
    assert stale_flows(flows, router(), INSIDE) == flows
    assert stale_flows(flows, router(), "10.0.0.6") == [HAIRPIN]
    assert stale_flows(flows, router(), "10.0.0.7") == []


def test_forwarded_connections_depend_on_port_mapping() -> None:
    """Changing the internal port or removing the forwarding drops them."""

    def forwarding(low: int, high: int, inside: int) -> Router:
        ports = (inside, inside + high - low)
        port_forwarding = Forwarding("w", ROUTER_IP, "tcp", (low, high), INSIDE, ports)
        return Router("r", gateway=GATEWAY, forwardings=(port_forwarding,))

    assert stale_flows([FORWARDED], forwarding(2222, 2222, 22)) == []
    assert stale_flows([FORWARDED], forwarding(2200, 2230, 0)) == []
    assert len(stale_flows([FORWARDED], forwarding(2222, 2222, 23))) == 1
    to_single_port = Forwarding("w", ROUTER_IP, "tcp", (2200, 2230), INSIDE, (22, 22))
    assert (
        stale_flows([FORWARDED], Router("r", gateway=GATEWAY, forwardings=(to_single_port,))) == []
    )
    assert len(stale_flows([FORWARDED], Router("r", gateway=GATEWAY))) == 1


def test_connections_without_ports_are_handled() -> None:
    """The example is ICMP through a floating IP."""
    ping = Flow("1", CLIENT, FLOATING, ANY_PORT, INSIDE, ANY_PORT, CLIENT)
    assert stale_flows([ping], router()) == []
    assert len(stale_flows([ping], Router("r", gateway=GATEWAY))) == 1
