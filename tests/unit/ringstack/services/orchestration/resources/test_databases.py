"""Tests of `OS::Trove::Instance` against the real Database API, with fake engines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringstack.services.database import app as database_app
from ringstack.services.managed_guests.simulated import healthy_report
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import IN_PLACE, REPLACE
from ringstack.services.orchestration.resources.trove import Instance
from tests.support.services.guest_harness import NETWORK, PROJECTS, GuestHarness
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import completed_ids, run_action

INSTANCES = f"/database/v1.0/{PROJECTS['demo']}/instances"
PROPERTIES: dict[str, Any] = {
    "flavor": "f1",
    "size": 1,
    "networks": [{"network": NETWORK}],
    "databases": [{"name": "orders"}, {"name": "drafts"}],
    "users": [
        {"name": "app", "password": "first", "databases": ["orders"]},
        {"name": "guest", "password": "first", "databases": ["drafts"]},
    ],
}


class DatabaseHarness(GuestHarness, OrchestrationHarness):
    """A harness whose database guests apply every change."""

    definitions = (database_app.DEFINITION,)

    def finish(self, looks: int = 100) -> None:
        for _ in range(looks):
            if not self.reconcile():
                return
            self.wait(2)
        raise AssertionError("a stack operation is still in progress")


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[DatabaseHarness]:
    harness = DatabaseHarness(tmp_path)
    harness.behaviour = lambda _, desired: healthy_report(desired)
    yield harness
    harness.close()


def template(**changes: Any) -> dict[str, Any]:
    outputs = {name: {"get_attr": ["db", name]} for name in ("hostname", "href")}
    return template_of(outputs, db=resource("OS::Trove::Instance", **PROPERTIES | changes))


def test_update_keeps_the_instance(harness: DatabaseHarness) -> None:
    stack = harness.create(template())
    path = f"{INSTANCES}/{completed_ids(harness, stack)['db']}"
    outputs = {output["output_key"]: output["output_value"] for output in stack["outputs"]}
    assert [outputs["hostname"]] == call_service(harness, "GET", path)["instance"]["ip"]
    assert outputs["href"].endswith(path)
    call_service(harness, "POST", f"{path}/databases", {"databases": [{"name": "manual"}]})
    harness.add_engine_image("postgresql", "17.7")
    changes = {
        "name": "shop",
        "flavor": "f2",
        "size": 2,
        "datastore_type": "postgresql",
        "datastore_version": "17.7",
        "databases": [{"name": "orders"}, {"name": "reports"}],
        "users": [{"name": "app", "password": "second", "databases": ["reports"]}],
    }
    assert path.endswith(completed_ids(harness, harness.change(template(**changes)))["db"])
    instance = call_service(harness, "GET", path)["instance"]
    assert (instance["name"], instance["status"]) == ("shop", "ACTIVE")
    assert (instance["flavor"]["id"], instance["volume"]["size"]) == ("2", 2)
    assert instance["datastore"]["version"] == "17.7"
    desired = harness.agent(instance["id"]).desired()
    assert {entry["name"] for entry in desired["databases"]} == {"orders", "reports", "manual"}
    [user] = desired["users"]
    assert (user["name"], user["password"], user["databases"]) == ("app", "second", ["reports"])

    shrunk = harness.change(template(**changes | {"size": 1}))
    assert "cannot shrink" in shrunk["stack_status_reason"]
    assert harness.stack("DELETE", harness.path()).status == 204
    harness.finish()
    assert call_service(harness, "GET", INSTANCES)["instances"] == []


def test_rollback_keeps_a_larger_volume_and_all_databases(harness: DatabaseHarness) -> None:
    path = f"{INSTANCES}/{completed_ids(harness, harness.create(template()))['db']}"
    call_service(harness, "POST", f"{path}/databases", {"databases": [{"name": "manual"}]})
    failing = template(
        size=2, flavor="f2", databases=[*PROPERTIES["databases"], {"name": "manual"}]
    )
    failing["resources"]["last"] = resource("OS::Heat::TestResource", "db", fail=True)
    stack = harness.change(failing, disable_rollback=False)
    assert stack["stack_status"] == "ROLLBACK_COMPLETE", stack["stack_status_reason"]
    instance = call_service(harness, "GET", path)["instance"]
    assert (instance["flavor"]["id"], instance["volume"]["size"]) == ("1", 2)
    assert {"name": "manual"} in call_service(harness, "GET", f"{path}/databases")["databases"]


@pytest.mark.long
def test_failed_check_does_not_replace_the_instance(harness: DatabaseHarness) -> None:
    instance_id = completed_ids(harness, harness.create(template()))["db"]
    harness.behaviour = lambda *_: {"healthy": False}
    harness.wait(5)
    prefix = f"/database/v1.0/{PROJECTS['admin']}/instances/{instance_id}"
    reply = harness.call("POST", "/action", {"reset_status": {}}, who="admin", prefix=prefix)
    assert reply.status == 202, reply
    assert run_action(harness, "check") == "CHECK_FAILED"
    harness.behaviour = lambda _, desired: healthy_report(desired)
    harness.wait(15)
    assert completed_ids(harness, harness.change(template()))["db"] == instance_id


@pytest.mark.parametrize(
    ("name", "before", "after", "behaviour"),
    [
        ("replica_of", "a", None, IN_PLACE),
        ("replica_of", "a", "b", REPLACE),
        ("restore_point", "a", None, None),
        ("restore_point", "a", "b", REPLACE),
        ("datastore_type", None, "mariadb", IN_PLACE),
        ("datastore_type", "postgresql", "mariadb", REPLACE),
    ],
)
def test_only_another_origin_replaces(name: str, before: Any, after: Any, behaviour: Any) -> None:
    assert Instance().update_behaviours({name: before}, {name: after}).get(name) == behaviour


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"databases": []}, "specified for user does not exist"),
        ({"networks": [{"port": "p"}]}, "port is not supported"),
        ({"replica_count": 2}, "replica_count: 2 is out of range"),
    ],
)
def test_invalid_properties_are_rejected(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(TemplateFault) as raised:
        Instance().validate_properties(PROPERTIES | changes, "db")
    assert message in raised.value.message
