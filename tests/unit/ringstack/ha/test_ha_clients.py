"""The keepalived configuration, and the check of the bridges for floating IPs."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from core.errors import Refused
from core.installation import Config
from ringstack.cli.cloud.floating_ips import missing_bridges
from ringstack.cli.ha.keepalived import check_node, parse_address, render
from ringstack.machine.certificate import certificate_names, is_served_directly

CONFIG = Config(
    *("cloud", "0.0.0.0", 8081, 5001, "region", (), 1, "b"),
    cluster_listen="10.0.0.2:7100",
    database="postgresql+asyncpg://db",
)
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
INTERFACES = {"eth0": ["192.0.2.2"], "eth1": ["10.0.0.2"]}
PUBLIC = {"provider:network_type": "flat", "provider:physical_network": "public"}


def configuration(address: str = "192.0.2.10/24", interface: str = "eth0", **settings: Any) -> str:
    config, virtual = msgspec.structs.replace(CONFIG, **settings), parse_address(address)
    check_node(config, virtual)
    return render(config, virtual, interface, ADDRESSES, INTERFACES, curl="/usr/bin/curl")


def test_vrrp_uses_the_cluster_network() -> None:
    text = " ".join(configuration().split())
    assert "interface eth1" in text
    assert "unicast_peer { 10.0.0.1 10.0.0.3 }" in text
    assert "192.0.2.10/24 dev eth0" in text
    assert "http://127.0.0.1:8081/healthcheck" in text


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"address": "192.0.2.10"}, "like 192.0.2.10/24"),
        ({"address": "fe80::1%a}/64"}, "like 192.0.2.10/24"),
        ({"address": "10.0.0.3/24"}, "unused address"),
        ({"interface": "eth0 }"}, "use eth0, eth1"),
        ({"listen": "10.0.0.2"}, "config set listen 0.0.0.0"),
        ({"database": ""}, "ha enable"),
        ({"node": "a"}, "cluster_listen"),
    ],
)
def test_an_unusable_virtual_ip_is_rejected(options: dict[str, str], advice: str) -> None:
    with pytest.raises(Refused) as error:
        configuration(**options)
    assert advice in error.value.message


def test_self_signed_certificates_cover_the_virtual_ip_and_the_node() -> None:
    config = msgspec.structs.replace(CONFIG, public_url="https://192.0.2.10:5001")
    assert {"192.0.2.10", "10.0.0.2"} <= set(certificate_names(config))
    assert is_served_directly(config, config.public_url, 5001)
    assert not is_served_directly(config, "https://proxy", 5001)


def agents_of(host: str, bridges: dict[str, str], *, routes: bool = True) -> list[dict[str, Any]]:
    common = {"host": host, "admin_state_up": routes}
    return [
        {**common, "agent_type": "L3 agent", "configurations": {}},
        {
            **common,
            "agent_type": "Linux bridge agent",
            "configurations": {"bridge_mappings": bridges},
        },
    ]


def test_each_routing_node_needs_the_public_bridge() -> None:
    bridged = agents_of("a", {"public": "br-ex"}) + agents_of("storage", {}, routes=False)
    agents = bridged + agents_of("b", {"other": "br-other"})
    (warning,) = missing_bridges([PUBLIC], agents)
    assert warning.startswith("node b has no bridge to the physical network 'public'")
    assert "`network.bridges`" in warning
    assert missing_bridges([], agents) == []
    assert missing_bridges([PUBLIC], bridged + agents_of("b", {"public": "br0"})) == []
    assert missing_bridges([PUBLIC], bridged)[0].startswith("only node a runs routers")
