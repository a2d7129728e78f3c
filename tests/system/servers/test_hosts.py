"""Guests on two machines of one cluster, including evacuation from a lost machine."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.support.labs.two_node_lab import TwoNodeLab, until

pytestmark = pytest.mark.slow
COMPUTE, NETWORK = "/compute/v2.1", "/network/v2.0"
SERVERS = f"{COMPUTE}/servers"


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodeLab]:
    lab = TwoNodeLab(tmp_path_factory.mktemp("two"))
    yield lab
    lab.end()


@pytest.mark.long
def test_server_survives_the_loss_of_its_host(machines: TwoNodeLab) -> None:
    """The server boots on beta, is reached through alpha's router, and keeps its flushed data."""
    api, id_of = machines.api, machines.id_of
    key = api("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "me"}})["keypair"]
    (machines.root / "key").write_text(key["private_key"])
    (machines.root / "key").chmod(0o600)
    services = f"{COMPUTE}/os-services"
    until(
        lambda: (
            [entry["state"] for entry in api("GET", f"{services}?host=beta")["services"]] == ["up"]
        ),
        "beta's agent",
    )
    request = {
        "name": "moving",
        "imageRef": id_of("/image/v2/images", "guest"),
        "flavorRef": id_of(f"{COMPUTE}/flavors", "tiny"),
        "networks": [{"uuid": id_of(f"{NETWORK}/networks", "private")}],
        "key_name": "me",
        "host": "beta",
    }
    server = api("POST", SERVERS, {"server": request})["server"]["id"]
    until(lambda: machines.status_and_host(server) == ("ACTIVE", "beta"), "the server")
    port = api("GET", f"{NETWORK}/ports?device_id={server}")["ports"][0]["id"]
    public = id_of(f"{NETWORK}/networks", "public")
    floating = {"floatingip": {"floating_network_id": public, "port_id": port}}
    address = api("POST", f"{NETWORK}/floatingips", floating)["floatingip"]["floating_ip_address"]
    until(lambda: machines.ssh(address, "hostname") == "moving", "the guest's boot")
    assert machines.ssh(address, "echo kept > /root/word; sync; cat /root/word") == "kept"

    machines.lose_beta()
    for service in api("GET", f"{services}?host=beta")["services"]:
        api("PUT", f"{services}/{service['id']}", {"forced_down": True})
    api("POST", f"{SERVERS}/{server}/action", {"evacuate": {}})
    until(lambda: machines.status_and_host(server) == ("ACTIVE", "alpha"), "the evacuation")
    assert until(lambda: machines.ssh(address, "cat /root/word"), "its second boot") == "kept"

    machines.network.plug(1)
    assert "service set --up beta nova-compute" in machines.beta.command("up", "--detach")
    until(lambda: machines.guests_on_beta() == machines.taps_of_beta() == [], "beta's tidying")
    assert json.loads(machines.beta.command("volume", "exports", "--json")) == []
    assert machines.ssh(address, "cat /root/word") == "kept"
