"""Multi-node operations on real processes: opening a cloud, joining and removing."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from core.auth import keyring
from core.installation import Installation
from ringstack.cli.api_client import OpenStack
from ringstack.cli.api_client import poll_until as appears
from ringstack.cli.cluster.node import servers_on
from sim.commands.check_plane import run_module
from tests.support.running_cloud import RunningCloud
from tests.system.nodes import free_ports, join, nodes, run_failing_command, wait_until
from tests.system.swift import Swift

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def keeper(tmp_path: Path):
    """Provide a single-machine cloud that was opened to other nodes at its second start."""
    cloud = RunningCloud(tmp_path / "alpha")
    cloud.up("--devices", "3", "--name", "alpha")
    with Swift(cloud) as swift:
        assert swift.put("c") == 201
        assert swift.put("c/before", b"b" * 100_000) == 201
    cloud.down()
    cloud.up("--cluster-listen", f"127.0.0.1:{free_ports()}")
    yield cloud
    cloud.down()


def test_machines_join_serve_and_are_removed(keeper: RunningCloud, tmp_path: Path) -> None:
    """Every node serves data stored before the cluster formed; a removed node is rejected."""
    ring = json.loads(keeper.command("ring", "status", "--json"))
    assert (ring["epoch"], ring["staged"]) == (2, [])
    ring_view = json.loads(keeper.command("ring", "show", "--json"))
    assert all(device["address"].startswith("tls:127.0.0.1:") for device in ring_view["devices"])
    beta = join(keeper, tmp_path / "beta", "beta", "--zone", "2")
    gamma = join(beta, tmp_path / "gamma", "gamma", "--zone", "3")
    try:
        for cloud in (keeper, beta, gamma):
            with Swift(cloud) as swift:
                assert swift.get("c/before") == b"b" * 100_000
                assert swift.put(f"c/{cloud.data.name}", b"x" * 50_000) == 201
        with Swift(keeper) as swift, Swift(beta) as other:
            other.token = swift.token
            assert other.get("c/alpha") == b"x" * 50_000
            assert swift.names("c") == ["alpha", "before", "beta", "gamma"]
        assert [row["up"] for row in nodes(gamma).values()] == [True] * 3
        for path in keyring.key_paths(Installation(beta.data).object_keys).values():
            path.unlink()  # Simulate a cluster that predates object encryption.
        assert "use node alpha" in run_failing_command(beta, "encryption-key", "rotate")
        keeper.command("encryption-key", "rotate")
        keeper.command("token-key", "rotate")
        for cloud in (beta, gamma):
            wait_until(lambda cloud=cloud: keys_of(cloud) == keys_of(keeper))
        staged = json.loads(keeper.command("ring", "plan", "--json"))["staged"]
        assert len(staged) == 4
        keeper.command("ring", "apply")
        for cloud, count in ((keeper, 3), (beta, 2), (gamma, 2)):
            wait_until(
                lambda cloud=cloud, count=count: is_healthy(cloud, devices=count, nodes=3), 30
            )
        outsider = Swift(gamma)
        assert outsider.get("c/before") == b"b" * 100_000
        for row in json.loads(keeper.command("ring", "show", "--json"))["devices"]:
            if row["node"] == "gamma":
                keeper.command("ring", "remove", str(row["id"]))
        assert "hold data" in run_failing_command(keeper, "node", "remove", "gamma")
        keeper.command("ring", "apply")
        keeper.command("node", "remove", "gamma")
        wait_until(lambda: set(nodes(beta)) == {"alpha", "beta"})
        wait_until(lambda: outsider.put("c/outside") >= 500)
        outsider.session.close()
        with Swift(beta) as swift:
            assert swift.get("c/gamma") == b"x" * 50_000
    finally:
        gamma.down()
        beta.down()


def test_node_with_servers_is_removed_only_if_declared_lost(
    keeper: RunningCloud, tmp_path: Path
) -> None:
    """Otherwise the servers would silently lose their disks."""
    beta = join(keeper, tmp_path / "beta", "beta", "--no-start")
    assert not beta.processes()
    installation = Installation(keeper.data)

    async def boot() -> None:
        api = OpenStack(installation)
        await api.log_in()
        await appears(lambda: api.host_is_up("beta"), "the host", 60)
        flavor = {"id": "small", "name": "small", "ram": 64, "vcpus": 1, "disk": 0}
        await api.call("POST", "/compute/v2.1/flavors", {"flavor": flavor})
        created = await api.call("POST", "/volume/v3/volumes", {"volume": {"size": 1}})
        volume = f"/volume/v3/volumes/{created['volume']['id']}"

        async def has(path: str, kind: str, status: str) -> bool | None:
            return (await api.call("GET", path))[kind]["status"] == status or None

        await appears(lambda: has(volume, "volume", "available"), "the volume", 60)
        await api.call("POST", f"{volume}/action", {"os-set_bootable": {"bootable": True}})
        disk = {"uuid": created["volume"]["id"], "boot_index": 0}
        disk |= {"source_type": "volume", "destination_type": "volume"}
        server = {"name": "one", "flavorRef": "small", "networks": "none"}
        request = {"server": {**server, "block_device_mapping_v2": [disk]}}
        await api.call("POST", "/compute/v2.1/servers", request)

        async def placed() -> list[str] | None:
            return await servers_on(installation, "beta") or None

        await appears(placed, "the server", 60)

    with run_module("computed.fakehost", installation, "--host", "beta"):
        asyncio.run(boot())
        assert "beta has 1 server" in run_failing_command(keeper, "node", "remove", "beta")
    keeper.down()
    assert "could not check whether" in run_failing_command(keeper, "node", "remove", "beta")
    assert "is removed" in keeper.command("node", "remove", "beta", "--lost")


def test_ring_apply_ends_with_a_replication_report(keeper: RunningCloud) -> None:
    """A finished ring change does not imply that every copy exists."""
    assert "serves" in run_failing_command(keeper, "ring", "replace", "1")
    keeper.command("ring", "add", "--path", str(keeper.data / "devices" / "d3"))
    output = keeper.command("ring", "apply").partition("The ring is at epoch")[2]
    assert any(text in output for text in ("fully replicated", "is missing", "waiting to move"))


def keys_of(cloud: RunningCloud) -> list[dict[int, bytes]]:
    installation = Installation(cloud.data)
    return [keyring.read(directory) for directory in (installation.keys, installation.object_keys)]


def is_healthy(cloud: RunningCloud, *, devices: int, nodes: int) -> bool:
    """Return True if `doctor` reports the expected devices and nodes.

    On a busy machine they may be slow to respond.
    """
    report = cloud.command("doctor", check=False)
    return report.count("registers") == devices and report.count("responds, ring epoch") == nodes
