"""`ringstack node drain` against the real Compute and Networking APIs, with fake hosts."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from core.errors import NotFound
from core.http.client import Reply
from core.rpc import service_wire
from core.rpc.service_server import request_of
from networkd.port_migration import PortMigration
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cluster.host_drain import Drain, DrainOptions, Outcome, find_host, undrain_host
from tests.support.services.compute_harness import NETWORK, ComputeHarness
from tests.support.services.identity_harness import reply_of

HOST = "OS-EXT-SRV-ATTR:host"


class InProcessApi(OpenStack):
    """The CLI's API client, connected to a harness."""

    def __init__(self, harness: ComputeHarness) -> None:
        self._harness, self.token = harness, harness.token("admin")
        self._client = _Transport(harness)  # type: ignore[assignment]

    def drain(self, name: str, **options: Any) -> dict[str, Outcome]:
        """Drain a host, and return the outcomes by resource name."""
        harness = self._harness
        with harness.at_work() as start_hosts:
            start_hosts()
            host = harness.run(find_host(self, name))
            drain = Drain(self, host, DrainOptions("repair", **options), lambda _: None)
            return {outcome.name: outcome for outcome in harness.run(drain.run())}


class _Transport:
    def __init__(self, harness: ComputeHarness) -> None:
        self._harness = harness

    async def call(self, method: str, path: str, body: Any, *, headers: dict[str, str]) -> Reply:
        pairs = (*headers.items(), ("Content-Type", "application/json"))
        data = b"" if body is None else msgspec.json.encode(body)
        request = request_of(service_wire.CallHead(method, path, pairs, ""), data)
        reply = reply_of(await self._harness.apps["/" + path.split("/")[1]].handle(request))
        return Reply(reply.status, reply.headers, reply.raw)


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ComputeHarness]:
    """A cloud whose only compute host is `host1`, with network agents on two hosts."""
    harness = ComputeHarness(tmp_path, hosts=1)
    for name in ("host1", "host2"):
        harness.call("POST", f"/host/{name}", {"version": ""}, who="service", prefix="/network")
    yield harness
    harness.close()


def network_call(harness: ComputeHarness, method: str, path: str, body: Any = None) -> Any:
    return harness.admin(method, path, body, prefix="/network/v2.0").body


def test_drain_moves_stopped_servers_and_networks_and_lists_the_rest(
    harness: ComputeHarness,
) -> None:
    api = InProcessApi(harness)
    ids = {
        name: harness.boot(name=name, networks="none")["id"] for name in ("off", "half", "asleep")
    }
    harness.act(ids["asleep"], "suspend")
    for name in ("off", "half"):
        harness.act(ids[name], "os-stop")
    harness.add_host("host2")
    harness.act(ids["half"], "migrate", who="admin")  # As after an interrupted drain.
    agents = network_call(harness, "GET", "/agents?host=host1")["agents"]
    paths = {agent["agent_type"]: f"/agents/{agent['id']}" for agent in agents}
    router = network_call(harness, "POST", "/routers", {"router": {"name": "edge"}})["router"]
    network_call(harness, "POST", f"{paths['L3 agent']}/l3-routers", {"router_id": router["id"]})
    network_call(harness, "POST", f"{paths['DHCP agent']}/dhcp-networks", {"network_id": NETWORK})

    def service() -> tuple[str, str | None]:
        [row] = harness.admin("GET", "/os-services?host=host1").body["services"]
        return row["status"], row["disabled_reason"]

    assert api.drain("host1", dry_run=True)["off"].method == "cold migration"
    assert (service(), harness.status(ids["half"])) == (("enabled", None), "VERIFY_RESIZE")

    outcomes = api.drain("host1")
    assert service() == ("disabled", "repair")
    assert [name for name, outcome in outcomes.items() if outcome.problem] == ["asleep"]
    assert outcomes["off"].target == outcomes["edge"].target == "host2"
    assert {harness.status(ids["off"]), harness.status(ids["half"])} == {"SHUTOFF"}

    harness.call("DELETE", f"/servers/{ids['asleep']}")
    harness.run_until_idle()
    assert [outcome.target for outcome in api.drain("host1").values()] == ["host2"]  # DHCP
    assert api.drain("host1") == {}
    assert "no other host" in api.drain("host2", dry_run=True)["edge"].problem
    harness.run(undrain_host(api, harness.run(find_host(api, "host1"))))
    assert service() == ("enabled", None)
    with pytest.raises(NotFound, match="host1, host2"):
        harness.run(find_host(api, "host3"))


def test_dhcp_port_of_a_migrated_guest_does_not_fail_the_drain(
    harness: ComputeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(PortMigration, "lagging_hosts", AsyncMock(return_value=[]))
    [subnet] = network_call(harness, "GET", "/subnets")["subnets"]
    network_call(harness, "PUT", f"/subnets/{subnet['id']}", {"subnet": {"enable_dhcp": True}})
    harness.boot(name="web")
    harness.add_host("host2")
    api = InProcessApi(harness)
    outcomes = api.drain("host1").values()
    assert [(outcome.problem, outcome.target) for outcome in outcomes] == [("", "host2")]
    assert api.drain("host1") == {}


def test_running_server_is_restarted_only_on_request(harness: ComputeHarness) -> None:
    api, server = InProcessApi(harness), harness.boot(name="web", networks="none")["id"]
    target = harness.add_host("host2")
    assert api.drain("host1")["web"].method == "live migration"
    assert target.machines[server].boots == 1
    harness.run(undrain_host(api, harness.run(find_host(api, "host1"))))

    source = harness.fakes["host1"]
    source._capacity = msgspec.structs.replace(source._capacity, migration_address="")
    harness.report("host1")
    assert "No valid host" in api.drain("host2")["web"].problem
    assert (harness.show(server)[HOST], target.machines[server].boots) == ("host2", 1)
    assert api.drain("host2", allow_restart=True)["web"].method == "cold migration"
    assert (harness.show(server)[HOST], harness.status(server)) == ("host1", "ACTIVE")


def test_aborted_migration_does_not_restart_the_server(
    harness: ComputeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = harness.boot(name="web", networks="none")["id"]
    harness.add_host("host2")
    harness.fakes["host1"].migrator.never_converges = True
    wait_until_moved = Drain._wait_until_moved

    async def abort_and_wait(drain: Drain, server_id: str) -> Any:
        path = f"/compute/v2.1/servers/{server_id}/migrations"
        for migration in (await drain._api.call("GET", path))["migrations"]:
            await drain._api.call("DELETE", f"{path}/{migration['id']}", microversion="2.65")
        return await wait_until_moved(drain, server_id)

    monkeypatch.setattr(Drain, "_wait_until_moved", abort_and_wait)
    assert "aborted" in InProcessApi(harness).drain("host1", allow_restart=True)["web"].problem
    assert (harness.show(server)[HOST], harness.fakes["host1"].machines[server].boots) == (
        "host1",
        1,
    )
