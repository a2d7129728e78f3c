"""A cloud that has run servers on one machine, with default settings, grows to three nodes."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator

import pytest

from tests.support.two_node_lab import TwoNodeLab, until

COMPUTE, NETWORK = "/compute/v2.1", "/network/v2.0"
BOOT_S = 300


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodeLab]:
    machines = TwoNodeLab(tmp_path_factory.mktemp("growth"), alone=True)
    yield machines
    machines.end()


def boot_server(machines: TwoNodeLab, name: str, host: str) -> str:
    """Boot a server on a host, wait until SSH works, and return its floating IP."""
    api, id_of = machines.api, machines.id_of
    request = {
        "name": name,
        "imageRef": id_of("/image/v2/images", "guest"),
        "flavorRef": id_of(f"{COMPUTE}/flavors", "tiny"),
        "networks": [{"uuid": id_of(f"{NETWORK}/networks", "private")}],
        "key_name": "operator",
        "host": host,
    }
    server_id = api("POST", f"{COMPUTE}/servers", {"server": request})["server"]["id"]
    until(
        lambda: machines.status_and_host(server_id) == ("ACTIVE", host),
        f"the build of {name}",
        BOOT_S,
    )
    floating_ip = {
        "floating_network_id": id_of(f"{NETWORK}/networks", "public"),
        "port_id": api("GET", f"{NETWORK}/ports?device_id={server_id}")["ports"][0]["id"],
    }
    response = api("POST", f"{NETWORK}/floatingips", {"floatingip": floating_ip})
    address = response["floatingip"]["floating_ip_address"]
    until(lambda: machines.ssh(address, "hostname") == name, f"the boot of {name}", BOOT_S)
    return address


@pytest.mark.long
def test_two_nodes_join_after_a_server_has_run(machines: TwoNodeLab) -> None:
    alpha, api = machines.alpha, machines.api
    keypair = api("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "operator"}})["keypair"]
    (machines.root / "key").write_text(keypair["private_key"])
    (machines.root / "key").chmod(0o600)
    first = boot_server(machines, "first", "alpha")
    assert machines.ssh(first, "echo before > /root/note; sync; cat /root/note") == "before"
    contents = random.Random(1).randbytes(9 << 20)
    (machines.root / "object").write_bytes(contents)
    alpha.run("swift", "upload", "files", "object")

    machines.open_to_other_nodes()
    nodes = [machines.join(name) for name in ("beta", "gamma")]
    alpha.command("ring", "apply")

    members = json.loads(alpha.command("node", "list", "--json"))["nodes"]
    assert [(member["name"], member["up"], member["devices"]) for member in members] == [
        ("alpha", True, 4),
        ("beta", True, 1),
        ("gamma", True, 1),
    ]
    for node in nodes:
        assert not (node.data / "keys/signing.key").exists()
        node.env = json.loads(node.command("env", "--format", "json"))
        node.run("aws", "s3", "cp", "s3://files/object", "downloaded")
        assert (machines.root / "downloaded").read_bytes() == contents
    assert until(lambda: machines.ssh(first, "cat /root/note"), "the restart", BOOT_S) == "before"
    boot_server(machines, "second", "gamma")
    assert json.loads(alpha.command("fsck", "--json", check=False))["findings"] == []
