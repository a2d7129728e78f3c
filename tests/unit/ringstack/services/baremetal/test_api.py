"""The parts of Ironic's API that its Tempest plugin does not cover."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from core.sql import rows
from ringstack.services.baremetal import app as baremetal_app
from ringstack.services.baremetal import tables
from ringstack.services.baremetal.drivers.controller import without_host
from ringstack.services.baremetal.service import Service
from tests.support.services.guest_harness import PROJECTS, GuestHarness
from tests.support.services.identity_harness import Reply


class Ironic(GuestHarness):
    definitions = (baremetal_app.DEFINITION,)

    def send(
        self, request: str, body: Any = None, who: str = "admin", version: str = "1.89"
    ) -> Reply:
        method, path = request.split()
        options: Any = {"who": who, "version": f"baremetal {version}", "prefix": "/baremetal/v1"}
        return self.call(method, path, body, **options)

    def enroll(self, **fields: Any) -> str:
        """Create an available node that is powered off, and return its path."""
        reply = self.send("POST /nodes", {"driver": "fake-hardware", **fields})
        assert reply.status == 201, reply
        path = f"/nodes/{reply.body['uuid']}"
        for verb in ("manage", "provide"):
            assert self.send(f"PUT {path}/states/provision", {"target": verb}).status == 202
            self.wait(2)
        assert self.send(f"PUT {path}/states/power", {"target": "power off"}).status == 202
        return path


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ironic]:
    with contextlib.closing(Ironic(tmp_path_factory.mktemp("ironic"), hosts=0)) as harness:
        yield harness


def add(path: str, value: object) -> list[dict[str, object]]:
    return [{"op": "add", "path": path, "value": value}]


def test_passwords_are_sealed_and_survive_other_patches(cloud: Ironic) -> None:
    path = cloud.enroll(driver_info={"ipmi_password": "hunter2"})
    reply = cloud.send(f"PATCH {path}", add("/driver_info/ipmi_address", "bmc"))
    assert reply.body["driver_info"] == {"ipmi_password": "******", "ipmi_address": "bmc"}
    row = cloud.transact(lambda db: rows.by_id(db, tables.node, reply.body["uuid"]))
    assert row is not None
    assert "hunter2" not in repr(row)
    sealed = row["driver_secrets"]["ipmi_password"]
    assert cloud.context.require(Service).unseal(row["id"], sealed) == "hunter2"
    assert without_host("http://BMC:80 of bmc2", "bmc") == "http://******:80 of bmc2"


@pytest.mark.parametrize(("holder", "deploy_status"), [("owner", 202), ("lessee", 403)])
def test_rights_of_a_projects_member(cloud: Ironic, holder: str, deploy_status: int) -> None:
    path = cloud.enroll(driver_info={"ipmi_address": "bmc.test"}, **{holder: PROJECTS["demo"]})
    hidden = cloud.enroll()
    listed = cloud.send("GET /nodes/detail", who="demo")
    assert path.rpartition("/")[2] in {node["uuid"] for node in listed.body["nodes"]}
    assert hidden.rpartition("/")[2] not in listed.raw.decode()
    assert "bmc.test" not in listed.raw.decode()
    for request, body, status in (
        (f"GET {hidden}", None, 404),
        (f"GET {hidden}/ports", None, 404),
        (f"PATCH {path}", add("/extra/rack", 1), 200),
        (f"PATCH {path}", add("/driver_info/ipmi_address", "x"), 403),
        (f"PATCH {path}", add("/automated_clean", value=False), 403),
        (f"PATCH {path}", add("/owner", "x"), 403),
        (f"DELETE {path}", None, 403),
        (f"POST {path}/vmedia", {"device_type": "cdrom", "image_url": "http://10.0.0.1/"}, 403),
        (f"PUT {path}/states/power", {"target": "power on"}, 202),
        (f"PUT {path}/states/provision", {"target": "active"}, deploy_status),
    ):
        assert cloud.send(request, body, who="demo").status == status, (request, body)


def test_allocations_take_only_the_projects_nodes_and_end_with_it(cloud: Ironic) -> None:
    cloud.enroll(resource_class="big")
    leased = cloud.enroll(resource_class="big", lessee=PROJECTS["demo"])
    for state in ("active", "error"):
        created = cloud.send("POST /allocations", {"resource_class": "big"}, who="demo").body
        assert cloud.send(f"GET /allocations/{created['uuid']}").body["state"] == state
    assert cloud.send(f"GET {leased}/allocation", who="demo").body["owner"] == PROJECTS["demo"]
    service = cloud.context.require(Service)
    cloud.transact(lambda db: baremetal_app.delete_project_data(service, db, PROJECTS["demo"]))
    assert cloud.send("GET /allocations").body == {"allocations": []}
    assert PROJECTS["demo"] not in cloud.send("GET /nodes/detail").raw.decode()
    assert cloud.send(f"GET {leased}").body["instance_uuid"] is None


def test_pages_follow_the_sort_key(cloud: Ironic) -> None:
    for name in "bca":
        cloud.send("POST /nodes", {"driver": "ipmi", "name": name})
    names, query = [], "driver=ipmi&limit=2&sort_key=name&sort_dir=desc&fields=name"
    while query:
        page = cloud.send(f"GET /nodes?{query}").body
        names += [node["name"] for node in page["nodes"]]
        query = page.get("next", "").partition("?")[2]
    assert names == ["c", "b", "a"]


@pytest.mark.parametrize(
    ("request_line", "body", "version", "status"),
    [
        ("GET /nodes", None, "1.90", 406),
        ("GET /nodes?fields=owner", None, "1.49", 406),
        ("GET /nodes?sort_key=extra", None, "1.89", 400),
        ("GET /nodes?colour=red", None, "1.89", 400),
        ("GET /portgroups", None, "1.22", 404),
        ("GET /portgroups", None, "1.23", 501),
        ("PATCH NODE", add("/shard", "x"), "1.89", 501),
        ("PATCH NODE", add("/extra/a/b", 1), "1.89", 400),
        ("PATCH NODE", add("/driver/0", 1), "1.89", 400),
        ("PATCH NODE", add("/extra/~2", 1), "1.89", 400),
        ("PATCH NODE", add("/extra/a", "x" * 70_000), "1.89", 400),
        ("PATCH NODE", add("/provision_state", "active"), "1.89", 400),
        ("PUT NODE/states/provision", {"target": "rescue"}, "1.89", 501),
        ("PUT NODE/states/provision", {"target": "deploy"}, "1.72", 406),
    ],
    ids=lambda value: str(value)[:40],
)
def test_rejected_requests(
    cloud: Ironic, request_line: str, body: Any, version: str, status: int
) -> None:
    node = cloud.send("POST /nodes", {"driver": "fake-hardware"}).body
    line = request_line.replace("NODE", f"/nodes/{node['uuid']}")
    reply = cloud.send(line, body, version=version)
    assert reply.status == status, reply
    assert json.loads(reply.body["error_message"])["faultstring"]
