"""The movable primary node and the commands on every node, with one plain PostgreSQL server."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from core.installation import Installation
from core.rpc.membership import Membership
from core.rpc.mtls import Trust
from ring.history import file_name
from ring.store import RingStore
from ringstack.cli.api_client import OpenStack
from ringstack.noded.backup import recovery_key
from ringstack.noded.cluster_state.activation import activate, set_controllers
from ringstack.noded.controllers import has_authority_key
from ringstack.noded.shared_keys import SharedKeys
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.system.nodes import free_ports, nodes, run_failing_command, wait_until
from tests.system.swift import Swift

pytestmark = [pytest.mark.slow, pytest.mark.long]

SERVICES = ("image", "block-storage", "network", "compute-api", "orchestration", "telemetry")
OUTAGE_S = 30.0
TAKEOVER_S = 35.0
RATE = 1 << 30
BODIES = {f"c/{number}": bytes([number]) * 50_000 for number in range(20)}


class Cloud:
    """Nodes with one device each, of which the first three are the controllers."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.nodes: dict[str, RunningCloud] = {}
        self._zones = itertools.count(2)

    def start(self, database: str) -> None:
        alpha = self.nodes["alpha"] = RunningCloud(self.directory / "alpha")
        alpha.up(
            *("--devices", "1", "--name", "alpha", "--proxies", "1", "--database", database),
            *("--cluster-listen", f"127.0.0.1:{free_ports()}"),
            *(argument for name in SERVICES for argument in ("--without", name)),
        )
        self.join("beta", through="alpha")
        self.join("gamma", through="alpha")
        alpha.command("ring", "apply")
        asyncio.run(activate(self.files("alpha"), ["alpha", "beta", "gamma"]))

    def join(self, name: str, *, through: str) -> RunningCloud:
        token = json.loads(self.nodes[through].command("node", "token", "--json"))["token"]
        node = self.nodes[name] = RunningCloud(self.directory / name)
        node.command(
            *("node", "join", str(self.files(through).config().cluster_listen), "--token", token),
            *("--name", name, "--devices", "1", "--zone", str(next(self._zones)), "--proxies", "1"),
            *("--cluster-listen", f"127.0.0.1:{free_ports()}", "--without", "compute"),
            *("--object-port", "0", "--api-port", "0", "--json"),
        )
        node.env = json.loads(node.command("env", "--format", "json"))
        return node

    def files(self, name: str) -> Installation:
        return Installation(self.directory / name)

    def membership(self, name: str) -> Membership:
        return Trust(self.files(name).identity).membership()

    def wait_for_takeover(self, old: str) -> str:
        """Return the new primary node, once every other node has its list."""
        began_s = time.monotonic()
        others = self.nodes.keys() - {old}
        wait_until(lambda: all(self.membership(name).keeper != old for name in others), TAKEOVER_S)
        print(f"the role left {old} after {time.monotonic() - began_s:.0f} s")
        (new,) = {self.membership(name).keeper for name in others}
        return new

    def wait_for_equal_keys(self) -> dict[str, dict[int, bytes]]:
        wait_until(lambda: len({SharedKeys(self.files(n)).digest() for n in self.nodes}) == 1, 20)
        return SharedKeys(self.files(next(iter(self.nodes)))).read()


@pytest.fixture
def cloud(tmp_path: Path, postgres: PostgresServer) -> Iterator[Cloud]:
    cloud = Cloud(tmp_path)
    try:
        cloud.start(postgres.new_database())
        yield cloud
    finally:
        for node in cloud.nodes.values():
            node.command("down", check=False)


def store_objects(swift: Swift) -> None:
    assert swift.put("c") == 201
    assert [swift.put(name, body) for name, body in BODIES.items()] == [201] * len(BODIES)


def check_objects(swift: Swift) -> None:
    assert {name: swift.get(name) for name in BODIES} == BODIES


async def limit_rate_through_api(installation: Installation) -> None:
    api = OpenStack(installation)
    await api.log_in()
    await api.call("PUT", "/operate/v1/ring/throttle", {"throttle": {"rate_bytes_s": RATE}})


def rotate_keys(node: RunningCloud) -> None:
    for command in ("token-key", "encryption-key", "metrics"):
        node.command(command, "rotate")


def test_cluster_is_managed_from_survivors_after_the_primary_disk_is_lost(cloud: Cloud) -> None:
    delta = cloud.join("delta", through="gamma")
    saved_key = cloud.nodes["beta"].command("backup", "key", "--rotate").strip()
    with Swift(delta) as swift:
        store_objects(swift)
        delta.command("ring", "pause")
        delta.command("ring", "apply", "--detach")
        cloud.nodes["alpha"].command("token-key", "rotate")
        cloud.nodes["alpha"].kill_everything()
        shutil.rmtree(cloud.nodes.pop("alpha").data)

        primary = cloud.wait_for_takeover("alpha")
        assert recovery_key.ensure_key(cloud.files(primary)) == saved_key
        assert not has_authority_key(cloud.files("delta"))
        assert "ringstack ha replace alpha" in run_failing_command(delta, "node", "remove", "alpha")
        assert "marked as lost" in delta.command("node", "remove", "alpha", "--lost")
        epsilon = cloud.join("epsilon", through="delta")
        epsilon.command("ring", "resume")
        epsilon.command("ring", "apply")
        devices = json.loads(delta.command("ring", "show", "--json"))["devices"]
        assert sorted(device["node"] for device in devices) == sorted(cloud.nodes)

        rotate_keys(delta)
        keys = cloud.wait_for_equal_keys()
        assert [max(keys[kind]) for kind in ("token", "objects", "metrics")] == [3, 2, 1]
        asyncio.run(set_controllers(cloud.files("beta"), ["beta", "gamma", "delta"]))
        assert has_authority_key(cloud.files("delta"))
        assert "is removed" in epsilon.command("node", "remove", "alpha")
        assert set(nodes(epsilon)) == set(cloud.nodes)
        check_objects(swift)  # With the token from before both rotations.


def test_role_outlasts_a_database_outage_and_leaves_a_frozen_node(
    cloud: Cloud, postgres: PostgresServer
) -> None:
    beta, gamma = cloud.nodes["beta"], cloud.nodes["gamma"]
    before = cloud.membership("beta")
    with Swift(gamma) as swift:
        store_objects(swift)
        with postgres.stopped():
            end_s = time.monotonic() + OUTAGE_S
            for command in (("ring", "pause"), ("node", "token"), ("token-key", "rotate")):
                assert "nothing was changed" in run_failing_command(beta, *command)
            assert json.loads(beta.command("ring", "show", "--json"))["devices"]
            beta.down()
            beta.up()
            check_objects(swift)
            wait_until(lambda: time.monotonic() > end_s, 2 * OUTAGE_S)
        delta = cloud.join("delta", through="beta")
        assert cloud.membership("delta").keeper == "alpha"
        assert cloud.membership("delta").version == before.version + 1

        asyncio.run(limit_rate_through_api(cloud.files("delta")))
        wait_until(lambda: RingStore(cloud.files("alpha").ring).throttle().rate_bytes_s == RATE)

        # Freeze the conductor in the middle of a ring change.
        rings, pid = RingStore(cloud.files("alpha").ring), cloud.nodes["alpha"].pid("noded")
        first_number = max(rings.numbers())
        delta.command("ring", "apply", "--detach")
        deadline_s = load_clock.now_s() + 60
        while max(rings.numbers()) == first_number:
            assert load_clock.now_s() < deadline_s
        os.kill(pid, signal.SIGSTOP)
        try:
            primary = cloud.wait_for_takeover("alpha")
            gamma.command("token-key", "rotate")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        delta.command("ring", "follow")
        assert cloud.nodes["alpha"].pid("noded") == pid
        assert max(cloud.wait_for_equal_keys()["token"]) == 2
        wait_until(lambda: rings.goal() is None and cloud.membership("alpha").keeper == primary)
        newest = rings.directory / file_name(max(rings.numbers()))
        for name in cloud.nodes:
            wait_until((cloud.files(name).ring / newest.name).exists)
            assert (cloud.files(name).ring / newest.name).read_bytes() == newest.read_bytes()

        # Replacing the primary node moves the role at once.
        remaining = sorted(cloud.nodes.keys() - {primary})
        asyncio.run(set_controllers(cloud.files(primary), remaining))
        assert cloud.wait_for_takeover(primary) in remaining
        wait_until(lambda: not has_authority_key(cloud.files(primary)))
        check_objects(swift)
