"""Which connections end when a router translates otherwise."""

from __future__ import annotations

from networkd.contract import FloatingAddress, Forwarding, Router, RouterPort
from networkd.plan.flows import ANY_PORT, Flow, Translations

OWN, FLOATING, INSIDE, CLIENT = "203.0.113.10", "203.0.113.50", "10.0.0.5", "203.0.113.1"
GATEWAY = RouterPort("p", "n", "fa:16:3e:00:00:01", ((OWN, 24),))


def flow(
    source: str,
    target: str,
    answer_source: str,
    answer_target: str,
    ports: tuple[int, int] = (80, 80),
) -> Flow:
    return Flow("tcp", source, target, ports[0], answer_source, ports[1], answer_target)


IN = flow(CLIENT, FLOATING, INSIDE, CLIENT)
OUT = flow(INSIDE, CLIENT, CLIENT, FLOATING)
SHARED = flow(INSIDE, CLIENT, CLIENT, OWN)
HAIRPIN = flow("10.0.0.6", FLOATING, INSIDE, OWN)
FORWARDED = flow(CLIENT, OWN, INSIDE, CLIENT, (2222, 22))


def router(inside: str = INSIDE, outside: str = FLOATING, **other: object) -> Router:
    floating = (FloatingAddress("f", outside, inside),)
    return Router("r", gateway=GATEWAY, floating=floating, **other)


def stale(flows: list[Flow], translations: Router, *left: str) -> list[Flow]:
    allow = Translations(translations, frozenset(left)).allow
    return [one for one in flows if not allow(one)]


def test_a_connection_that_would_be_translated_alike_goes_on() -> None:
    """In, out, by the router's own address, and back to the same side."""
    assert stale([IN, OUT, SHARED, HAIRPIN], router()) == []


def test_a_floating_address_that_has_gone_or_moved_takes_its_connections_along() -> None:
    """Those by the router's own address stay."""
    for changed in (
        router("10.0.0.9"),
        router(outside="203.0.113.51"),
        Router("r", gateway=GATEWAY),
    ):
        found = stale([IN, OUT, SHARED, HAIRPIN], changed)
        assert [one.target for one in found] == [FLOATING, CLIENT, FLOATING]


def test_a_router_that_translates_no_longer_ends_what_it_translated() -> None:
    """Not what comes by a floating address of the same side, whose answers need it."""
    assert stale([IN, OUT, SHARED, HAIRPIN], router(translate=False)) == [SHARED]


def test_who_leaves_an_address_takes_its_connections_along() -> None:
    """Whoever has it next is not sent the answers; others' connections stay."""
    flows = [IN, OUT, SHARED, HAIRPIN]
    assert stale(flows, router(), INSIDE) == flows
    assert stale(flows, router(), "10.0.0.6") == [HAIRPIN]
    assert stale(flows, router(), "10.0.0.7") == []


def test_forwarded_ports_count_with_their_ports() -> None:
    """Another inside port or none at all ends them."""

    def forwarding(low: int, high: int, inside: int) -> Router:
        ports = (inside, inside + high - low)
        one = Forwarding("w", OWN, "tcp", (low, high), INSIDE, ports)
        return Router("r", gateway=GATEWAY, forwardings=(one,))

    assert stale([FORWARDED], forwarding(2222, 2222, 22)) == []
    assert stale([FORWARDED], forwarding(2200, 2230, 0)) == []
    assert len(stale([FORWARDED], forwarding(2222, 2222, 23))) == 1
    to_one = Forwarding("w", OWN, "tcp", (2200, 2230), INSIDE, (22, 22))
    assert stale([FORWARDED], Router("r", gateway=GATEWAY, forwardings=(to_one,))) == []
    assert len(stale([FORWARDED], Router("r", gateway=GATEWAY))) == 1


def test_connections_without_ports_are_known_too() -> None:
    """ICMP by a floating address."""
    ping = Flow("1", CLIENT, FLOATING, ANY_PORT, INSIDE, ANY_PORT, CLIENT)
    assert stale([ping], router()) == []
    assert len(stale([ping], Router("r", gateway=GATEWAY))) == 1
