"""Tests of managed guests on fake hosts: lifecycle, tokens, reports and isolation."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from authd import reserved
from authd.resource import projects
from core.auth.service_token import RESERVED_DOMAIN_ID
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection
from networkd.hostsync.hosts import build_snapshot
from networkd.plan.metadata_ports import MetadataPorts
from networkd.tables.port import port as port_table
from ringstack.services.managed_guests import app
from ringstack.services.managed_guests.app import open_service
from ringstack.services.managed_guests.contract import (
    ENGINE_PROPERTY,
    VERSION_PROPERTY,
    Guest,
    GuestRequest,
    Ingress,
)
from ringstack.services.managed_guests.tables import guest
from tests.support.services.guest_harness import NETWORK, PROJECTS, FakeAgent, GuestHarness

NETWORKING = "/network/v2.0"
REPORT = {"boot_id": "1", "applied_generation": 1, "failed_generation": 0, "error": ""}


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestHarness]:
    harness = GuestHarness(tmp_path_factory.mktemp("guests"))
    yield harness
    harness.close()


@pytest.fixture
def harness(shared_harness: GuestHarness) -> Iterator[GuestHarness]:
    harness = shared_harness
    yield harness
    harness.behaviour = None
    for guest_id in harness.guest_ids():
        harness.transact(lambda db, guest_id=guest_id: harness.guests.delete(db, guest_id))
    harness.wait_until(lambda: not harness.guest_ids())
    assert harness.leftovers() == []


def create(harness: GuestHarness, project: str = "demo", **fields: Any) -> Guest:
    image = harness.transact(lambda db: harness.guests.images(db, "postgresql"))[0]
    defaults = {"network_id": NETWORK, "flavor_id": "1", "desired": {"password": "hunter2"}}
    request = GuestRequest(
        harness.service.new_id(), PROJECTS[project], "one", image, **(defaults | fields)
    )
    return harness.transact(lambda db: harness.guests.create(db, request))


def show(harness: GuestHarness, guest_id: str) -> Guest:
    return harness.transact(lambda db: harness.guests.get(db, [guest_id]))[guest_id]


def test_a_host_charges_a_guest_to_the_project_of_its_user(harness: GuestHarness) -> None:
    state = create(harness)
    harness.wait_until(lambda: show(harness, state.id).server_status == "ACTIVE")
    [host] = [
        row["host"] for row in harness.networks.rows(port_table) if row["id"] == state.port_id
    ]
    snapshot = harness.transact(lambda db: build_snapshot(db, harness.networks.service, host))
    assert MetadataPorts(snapshot.state).projects[state.port_id] == PROJECTS["demo"]


def test_a_long_poll_returns_a_new_generation_and_reports_are_stored(harness: GuestHarness) -> None:
    guest_id, woken = create(harness).id, list[str]()
    harness.guests.on_report(woken.append)
    agent = harness.agent(guest_id)
    assert agent.desired() == {"password": "hunter2"}
    assert harness.run(agent.send("GET", "desired?seen=1")).status == 204
    poll, started_s = (
        harness.loop.create_task(agent.send("GET", "desired?seen=1")),
        harness.loop.time(),
    )
    harness.wait(1)
    for _ in range(2):
        assert harness.transact(lambda db: harness.guests.set_desired(db, guest_id, {"a": 1})) == 2
    assert harness.run(poll).body == {"generation": 2, "desired": {"a": 1}}
    assert harness.loop.time() - started_s < 2
    agent.report({}, error="no space")
    assert (show(harness, guest_id).applied_generation, show(harness, guest_id).error) == (
        0,
        "no space",
    )
    agent.report({"healthy": True})
    agent.report({"healthy": True})
    state = show(harness, guest_id)
    assert (state.server_status, state.applied_generation, state.error) == ("ACTIVE", 2, "")
    assert (state.observed, woken) == ({"healthy": True}, [guest_id] * 2)
    bundle = zipfile.ZipFile(io.BytesIO(harness.run(agent.send("GET", "agent.pyz")).raw))
    assert {"__main__.py", "agent/engine.py"} <= set(bundle.namelist())


def test_a_token_reaches_only_its_guest_until_the_deletion(harness: GuestHarness) -> None:
    first, second = (harness.agent(create(harness).id) for _ in range(2))
    for token in (second.token, ""):
        thief = FakeAgent(harness, first.guest_id, first.port_id, token)
        for method, path in (("GET", "desired"), ("GET", "agent.pyz"), ("POST", "report")):
            assert harness.run(thief.send(method, path, {"a": 1})).status == 401
    for path in (f"/ports/{first.port_id}/desired", "/gateway-certificate"):
        assert harness.call("GET", path, who="demo:admin", prefix="/managed-guests").status == 403
    stored = repr(harness.networks.rows(guest))
    assert first.token not in stored
    assert "hunter2" not in stored
    metadata = f"/compute/metadata/{first.port_id}/openstack/latest"
    assert harness.call("GET", "/user_data", who="service", prefix=metadata).status == 404
    reply = harness.call("GET", "/meta_data.json", who="service", prefix=metadata)
    assert (reply.status, first.token.encode() in reply.raw) == (200, False)
    harness.transact(lambda db: harness.guests.delete(db, first.guest_id))
    assert harness.run(first.send("GET", "desired")).status == 401
    assert harness.transact(app.disable_blocker)


def test_invalid_reports_are_rejected(harness: GuestHarness) -> None:
    agent = harness.agent(create(harness).id)
    nested: dict[str, Any] = {}
    for _ in range(20):
        nested = {"a": nested}
    for changes in (
        {"observed": {"a": "x" * 70_000}},
        {"observed": nested},
        {"observed": []},
        {"applied_generation": 2},
        {"boot_id": "x" * 100},
        {"error": "x" * 3000},
    ):
        reply = harness.run(agent.send("POST", "report", {**REPORT, "observed": {}, **changes}))
        assert reply.status in {400, 413}, changes
    assert (
        harness.run(agent.send("POST", "report", b'{"observed":' + b'{"a":' * 9000)).status == 400
    )
    assert show(harness, agent.guest_id).reported_us == 0


def test_the_owner_of_the_network_cannot_take_the_port(harness: GuestHarness) -> None:
    def call(method: str, path: str, body: Any = None) -> Any:
        return harness.call(method, path, body, prefix=NETWORKING)

    network_id = call("POST", "/networks", {"network": {}}).body["network"]["id"]
    with pytest.raises(Refused, match="DHCP"):
        create(harness, network_id=network_id)
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.1.0.0/24"}
    assert call("POST", "/subnets", {"subnet": subnet}).status == 201
    router_id = call("POST", "/routers", {"router": {}}).body["router"]["id"]
    # The second server fits on no host, so its port stays unbound.
    huge = {"name": "huge", "id": "huge", "ram": 10**7, "vcpus": 1, "disk": 1}
    harness.admin("POST", "/flavors", {"flavor": huge})
    for flavor_id in ("1", "huge"):
        port_id = create(harness, network_id=network_id, flavor_id=flavor_id).port_id
        assert call("DELETE", f"/ports/{port_id}").status == 409
        assert call("DELETE", f"/networks/{network_id}").status == 409
        for changes in (
            {"device_id": "mine"},
            {"fixed_ips": []},
            {"port_security_enabled": False},
            {"allowed_address_pairs": [{"ip_address": "0.0.0.0/0"}]},
        ):
            assert call("PUT", f"/ports/{port_id}", {"port": changes}).status == 403
        interface = {"port_id": port_id}
        assert call("PUT", f"/routers/{router_id}/add_router_interface", interface).status >= 400


def test_only_images_of_the_service_project_count(harness: GuestHarness) -> None:
    properties = {ENGINE_PROPERTY: "postgresql", VERSION_PROPERTY: "99"}
    harness.images.add(harness.service.new_id(), owner=PROJECTS["demo"], properties=properties)
    images = harness.transact(lambda db: harness.guests.images(db, "postgresql"))
    assert [image.id for image in images] == [harness.engine_images["postgresql"]]
    with pytest.raises(Refused, match="availability zone"):
        create(harness, availability_zone="nova:host1")


def test_security_groups_allow_only_the_ingress_the_gateway_and_peers(
    harness: GuestHarness,
) -> None:
    state = create(harness, ingress=[Ingress("0.0.0.0/0", 5432, 5432)])
    ingress = [Ingress("10.0.0.7/24", 1, 9), Ingress("10.0.0.0/24", 1, 9), Ingress("::/0", 1, 9)]
    for _ in range(2):
        harness.transact(lambda db: harness.guests.set_ingress(db, state.id, ingress))
    groups = harness.networks.ports[state.port_id].group_ids
    rules = harness.admin("GET", "/security-group-rules", prefix=NETWORKING).body
    assert {
        (
            rule["direction"],
            rule["remote_ip_prefix"] or rule["remote_group_id"] in groups,
            rule["port_range_max"],
        )
        for rule in rules["security_group_rules"]
        if rule["security_group_id"] in groups
    } == {
        ("ingress", "10.0.0.0/24", 9),
        ("ingress", "::/0", 9),
        ("egress", "169.254.169.254/32", 443),
        ("egress", True, None),
    }


def test_the_token_survives_a_reboot_and_a_rebuild(harness: GuestHarness) -> None:
    state = create(harness)
    harness.behaviour = lambda _, desired: desired
    harness.wait_until(lambda: show(harness, state.id).applied_generation)
    target = f"/compute/v2.1/servers/{state.server_id}/action"
    for action in ({"reboot": {"type": "SOFT"}}, {"rebuild": {"imageRef": state.image_id}}):
        boot_id = show(harness, state.id).boot_id
        harness.transact(lambda db, body=action: harness.guests.request(db, "POST", target, body))
        harness.run_until_idle()
        harness.wait(2)
        assert show(harness, state.id).boot_id != boot_id
    del harness._fake_agents[state.id]
    assert harness.agent(state.id).desired()


def test_deleting_a_project_deletes_its_guests_despite_crashes(harness: GuestHarness) -> None:
    harness.agent(create(harness, "other").id)
    harness.delete_project("other")
    while harness.guest_ids():
        assert harness.crash_at(2)


def test_renamed_former_service_project_is_moved_out_of_the_default_domain(tmp_path: Path) -> None:
    harness = GuestHarness(tmp_path, hosts=1)
    create(harness)
    former = {"domain_id": "default", "parent_id": "default", "name": "mine"}

    async def upgrade(db: Connection) -> None:
        await rows.update(db, projects.TABLE, PROJECTS["service"], former)
        await reserved.ensure(db, "b" * 32, PROJECTS["admin"], 0)

    harness.transact(upgrade)
    harness.run(open_service(harness.create_context()))
    project = harness.transact(lambda db: projects.get(db, PROJECTS["service"]))
    assert project["domain_id"] == RESERVED_DOMAIN_ID
    assert harness.leftovers()
    harness.close()
