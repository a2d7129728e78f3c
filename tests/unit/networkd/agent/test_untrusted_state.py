"""No text in a desired state reaches the files that dnsmasq and nft read as root."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from networkd.contract import (
    Address,
    AllowedPair,
    DhcpOption,
    FloatingIp,
    Forwarding,
    Group,
    HostState,
    Network,
    Port,
    Route,
    Router,
    RouterPort,
    Rule,
    Subnet,
)
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Service
from networkd.plan.state import plan
from tests.support.network_states import uuid

MARKER = "injected"
NET, SUBNET4, SUBNET6, GROUP = uuid(1, 1), uuid(2, 1), uuid(2, 2), uuid(7, 1)
STATEFUL = "dhcpv6-stateful"
ROUTES = (Route("10.1.0.0/24", "10.0.0.9"),)
SUBNETS = (
    Subnet(SUBNET4, "10.0.0.0/24", 4, "10.0.0.1", True, ("10.0.0.53",), ROUTES),
    Subnet(SUBNET6, "fd00::/64", 6, "fd00::1", True, ("fd00::53",), (), STATEFUL, STATEFUL),
)
GUEST = Port(
    uuid(5, 1),
    NET,
    "fa:16:3e:00:00:01",
    (Address(SUBNET4, "10.0.0.5"), Address(SUBNET6, "fd00::5")),
    "compute:nova",
    host="here",
    pairs=(AllowedPair("fa:16:3e:00:00:09", "fd01::/64"),),
    groups=(GROUP,),
    options=(DhcpOption("tftp-server", "boot"),),
    hostname="www.example.org.",
)
DHCP = Port(
    uuid(5, 2),
    NET,
    "fa:16:3e:00:00:02",
    (Address(SUBNET4, "10.0.0.2"), Address(SUBNET6, "fd00::2")),
    "network:dhcp",
)
ROUTER = Router(
    uuid(4, 1),
    ports=(RouterPort(uuid(8, 1), NET, "fa:16:3e:00:00:03", (("fd00::1", 64),), ("fd00::/64",)),),
    gateway=RouterPort(uuid(8, 2), NET, "fa:16:3e:00:00:04", (("10.0.0.4", 24),)),
    routes=ROUTES,
    floating=(FloatingIp(uuid(9, 1), "192.0.2.5", "10.0.0.5"),),
    forwardings=(Forwarding(uuid(9, 2), "192.0.2.6", "tcp", (80, 80), "10.0.0.5", (80, 80)),),
)
RULES = (
    Rule("ingress", "IPv6", "tcp", remote_cidrs=("fd02::/64",)),
    Rule("ingress", "IPv6", remote_group=GROUP),
)
NETWORK = Network(
    NET, "vxlan", 1, subnets=SUBNETS, ports=(GUEST, DHCP), peers=("fd03::2",), dhcp_port=DHCP.id
)
STATE = HostState("1", "here", (NETWORK,), (ROUTER,), (Group(GROUP, rules=RULES),), {GROUP: ()})
HOST_CONFIG = HostConfig("rs-12345678", tunnel_address="fd03::1")


def mutations(value: Any, mutate: Callable[[str], str]) -> Iterator[Any]:
    """Yield copies of a JSON value, each with one string changed."""
    if isinstance(value, str):
        yield mutate(value)
    elif isinstance(value, dict):
        for key, child in value.items():
            yield from (value | {key: changed} for changed in mutations(child, mutate))
    elif isinstance(value, tuple):
        for index, child in enumerate(value):
            for changed in mutations(child, mutate):
                yield (*value[:index], changed, *value[index + 1 :])


def files_of(state: HostState) -> str:
    planned = plan(state, HOST_CONFIG)
    texts = [table.text for space in planned.spaces.values() for table in space.tables]
    for service in planned.services.values():
        texts += [service.id, *service.config, *service.files.values()]
    return "\n".join([*planned.spaces, *texts])


def test_the_state_reaches_every_kind_of_file() -> None:
    files = files_of(STATE)
    for text in ("local=/www.example.org/", "enable-ra", "fd01::/64", "fd02::/64", "192.0.2.6"):
        assert text in files


@pytest.mark.parametrize(
    "template", ["{}\n{marker} #.", "fd00::%\n{marker}", "fd00::%\n{marker}/64"]
)
def test_no_string_injects_a_line(template: str) -> None:
    for document in mutations(
        msgspec.to_builtins(STATE), lambda text: template.format(text, marker=MARKER)
    ):
        try:
            files = files_of(msgspec.convert(document, HostState))
        except ValueError:  # The agent applies nothing.
            continue
        assert MARKER not in files


def test_a_configuration_line_cannot_have_a_line_break() -> None:
    with pytest.raises(ValueError, match="control character"):
        Service(NET, "space", ("port=0\nconf-script=id",), {})
