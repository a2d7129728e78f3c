"""The Database API as Trove's clients use it, with fake agents in virtual time."""

from __future__ import annotations

import json
from collections.abc import Iterator
from importlib import resources
from typing import Any
from unittest.mock import ANY

import pytest
import yaml

from core.json_types import JsonObject
from ringstack.services.database import app as database_app
from ringstack.services.database import datastores
from ringstack.services.database.api import accounts
from tests.support.services.guest_harness import NETWORK, PROJECTS, GuestHarness

SHOP = {"name": "shop"}
NEW = {
    "name": "main",
    "flavorRef": "1",
    "volume": {"size": 1, "type": None},
    "databases": [{**SHOP, "character_set": "utf8", "collate": "utf8_general_ci"}],
    "users": [{"name": "app", "password": "first secret", "databases": [SHOP]}],
}


class Trove(GuestHarness):
    """A cloud whose agents apply each desired state at once."""

    definitions = (database_app.DEFINITION,)
    main = ""  # The path of an ACTIVE PostgreSQL instance.
    applied: dict[str, JsonObject]  # The last desired state of each instance.
    tombstones: dict[str, JsonObject]  # Those that the agents have received, by ID.
    extra_report: JsonObject

    def apply(self, guest_id: str, desired: JsonObject) -> JsonObject:
        self.applied[guest_id] = desired
        self.tombstones |= {entry["id"]: entry for entry in desired["tombstones"]}
        report = {"healthy": True, "role": desired["role"], "replication": "streaming"}
        return report | self.extra_report

    @property
    def desired(self) -> JsonObject:
        return self.applied[self.main.rpartition("/")[2]]

    def send(self, status: int, request: str, body: Any = None, who: str = "demo") -> Any:
        prefix = f"/database/v1.0/{PROJECTS[who.partition(':')[0]]}"
        method, path = request.split()
        reply = self.call(method, path, body, who=who, prefix=prefix)
        assert reply.status == status, (request, who, reply.body)
        return reply.body

    def show(self, path: str) -> Any:
        return next(iter(self.send(200, f"GET {path}").values()))

    def create(self, body: JsonObject) -> str:
        created = self.send(200, "POST /instances", {"instance": body})["instance"]
        assert created["status"] == "BUILD"
        path = f"/instances/{created['id']}"
        self.wait_until(lambda: self.show(path)["status"] == "ACTIVE")
        return path


@pytest.fixture(scope="module")
def trove(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trove]:
    harness = Trove(tmp_path_factory.mktemp("trove"), hosts=1)
    harness.applied, harness.tombstones, harness.extra_report = {}, {}, {}
    harness.behaviour = harness.apply
    harness.main = harness.create(NEW)
    yield harness
    harness.close()


def test_instance_view_has_only_the_keys_that_apply(trove: Trove) -> None:
    view = trove.show(trove.main)
    assert (view["operating_status"], view["port"], view["flavor"]["id"]) == ("HEALTHY", 5432, "1")
    assert view["addresses"] == [{"address": view["ip"][0], "type": "private", "network": NETWORK}]
    assert not view.keys() & {"replica_of", "replicas", "configuration", "fault", "server_id"}
    assert not view["created"].endswith("Z")
    assert view["restore_window"]["earliest"].endswith("Z")
    assert trove.send(200, f"GET /mgmt{trove.main}", who="admin")["instance"]["server_id"]
    assert trove.send(200, "GET /instances", who="other") == {"instances": []}
    assert "secret" not in json.dumps(trove.show("/instances/detail"))


def test_offerings(trove: Trove) -> None:
    datastore = trove.show("/datastores/postgresql")
    assert trove.show(f"/datastores/versions/{datastore['default_version']}")["name"] == "17.6"
    parameter = trove.send(200, "GET /datastores/postgresql/versions/17/parameters/max_connections")
    assert parameter["restart_required"]
    assert [flavor["str_id"] for flavor in trove.show("/flavors")] == ["1", "2"]
    assert trove.show("/ca-certificate")["pem"].startswith("-----BEGIN CERTIFICATE")
    assert "itemNotFound" in trove.send(404, "GET /datastores/mysql")
    assert "clusters" in trove.send(501, "GET /clusters")["notImplemented"]["message"]
    assert trove.call("GET", "/", who=None, prefix="/database").body["versions"][0]["id"] == "v1.0"


@pytest.mark.parametrize(
    ("changes", "status", "text"),
    [
        ({"datastore": {"type": "mysql"}}, 400, "Datastore 'mysql' cannot be found"),
        ({"datastore": {"version": "1"}}, 400, "Use one of: 17.6"),
        ({"flavorRef": "9"}, 400, "Flavor 9 cannot be found"),
        ({"nics": [{"net-id": "x"}]}, 400, "Network x cannot be found"),
        ({"nics": [{"subnet_id": "x"}]}, 400, "Subnet x cannot be found"),
        ({"nics": [{"net-id": NETWORK, "ip_address": "10.0.0.99"}]}, 403, "owns a network"),
        ({"nics": [{"port-id": "x"}]}, 400, "port-id"),
        ({"availability_zone": "nova:host1"}, 400, "availability zone"),
        ({"availability_zone": "mars"}, 400, "availability zone"),
        ({"volume": {"size": 1, "type": "x"}}, 400, "Volume type x"),
        ({"access": {"allowed_cidrs": ["x"]}}, 400, "allowed_cidrs"),
        ({"access": {"allowed_cidrs": ["fe80::%x; drop/64"]}}, 400, "allowed_cidrs"),
        ({"users": [{"name": "postgres", "password": "x"}]}, 400, "reserved"),
        ({"databases": [{"name": "a'b"}]}, 400, "not a valid database name"),
        ({"databases": []}, 400, "Database shop cannot be found"),
        ({"restorePoint": {"backupRef": "x"}}, 404, "Resource x cannot be found"),
        ({"restorePoint": {"time": "2020-01-01"}}, 400, "exactly one"),
        ({"modules": [{"id": "x"}]}, 400, "modules"),
        ({"volume": {"size": 41}}, 413, "Quota exceeded for resources: ['volumes']"),
    ],
)
def test_invalid_instance_is_rejected(
    trove: Trove, changes: JsonObject, status: int, text: str
) -> None:
    (fault,) = trove.send(status, "POST /instances", {"instance": NEW | changes}).values()
    assert text in fault["message"]


def test_backup_of_an_empty_instance_id_is_not_found(trove: Trove) -> None:
    trove.send(404, "POST /backups", {"backup": {"name": "x", "instance": ""}})


def test_mariadb_database_name_must_fit_into_a_grant() -> None:
    datastores.check_database_name(datastores.MARIADB, "a" * 62 + "_")
    with pytest.raises(ValueError, match="counts twice"):
        datastores.check_database_name(datastores.MARIADB, "a" * 63 + "_")


def test_user_changes_are_in_effect_when_the_request_ends(trove: Trove) -> None:
    main, logs = trove.main, {"databases": [{"name": "logs"}]}
    trove.send(202, f"POST {main}/databases", logs)
    trove.send(400, f"POST {main}/databases", logs)
    page = trove.send(200, f"GET {main}/databases?limit=1")
    assert page["links"][0]["href"].endswith(f"{main}/databases?limit=1&marker=logs")
    trove.send(202, f"POST {main}/users", {"users": [{"name": "a.b", "password": "second"}]})
    trove.send(202, f"PUT {main}/users/a%2eb%40%25/databases", logs)
    trove.send(202, f"PUT {main}/users/a.b", {"user": {"name": "reporter"}})
    reporter = {"name": "reporter", "host": "%", "password": "second", "databases": ["logs"]}
    assert reporter | {"password_id": ANY} in trove.desired["users"]
    trove.send(202, f"DELETE {main}/databases/logs")
    assert trove.show(f"{main}/users/reporter/databases") == []
    trove.send(202, f"DELETE {main}/users/reporter")
    trove.send(404, f"GET {main}/users/reporter")
    assert [(entry["name"], entry["new_name"]) for entry in trove.tombstones.values()] == [
        ("a.b", "reporter"),
        ("logs", ""),
        ("reporter", ""),
    ]


def test_setting_the_same_password_reaches_the_agent(trove: Trove) -> None:
    path, (before,) = f"{trove.main}/users/app", trove.desired["users"]
    trove.send(202, f"PUT {path}", {"user": {"host": "%"}})
    assert trove.desired["users"] == [before]
    trove.send(202, f"PUT {path}", {"user": {"password": before["password"]}})
    (after,) = trove.desired["users"]
    assert {key for key in after if after[key] != before[key]} == {"password_id"}


def test_lists_include_valid_objects_that_were_created_in_sql(trove: Trove) -> None:
    user = {"name": "manual", "host": "%", "databases": ["extra"]}
    trove.extra_report = {"databases": ["extra", "a'b"], "users": [user]}
    trove.wait(2)
    assert trove.show(f"{trove.main}/databases") == [{"name": "extra"}, SHOP]
    assert trove.show(f"{trove.main}/users/manual/databases") == [{"name": "extra"}]
    trove.extra_report = {"databases": 7}
    trove.wait(2)
    assert trove.show(f"{trove.main}/databases") == [SHOP]
    trove.extra_report = {}
    trove.wait(2)


def test_changing_a_user_revokes_only_the_requested_grant(trove: Trove) -> None:
    users, manual = f"{trove.main}/users", {"name": "manual", "host": "%"}
    reported = [manual | {"databases": ["extra", "omitted"]}]
    trove.extra_report = {"databases": ["extra"], "users": reported, "is_truncated": True}
    trove.wait(2)
    trove.tombstones.clear()
    change = manual | {"password": "new", "databases": [SHOP]}
    trove.send(400, f"PUT {users}", {"users": [change | {"database": "shop"}]})
    trove.send(400, f"PUT {users}/manual/databases", {"databases": [SHOP | {"collate": "C"}]})
    trove.send(202, f"PUT {users}", {"users": [change]})
    assert change | {"databases": ["shop"], "password_id": ANY} in trove.desired["users"]
    assert trove.show(f"{users}/manual/databases") == [{"name": "extra"}, SHOP]
    trove.send(202, f"DELETE {users}/manual/databases/extra")
    assert [(t["kind"], t["database"]) for t in trove.tombstones.values()] == [("grant", "extra")]
    trove.extra_report = {}
    trove.send(202, f"DELETE {users}/manual")


def test_users_and_grants_are_bounded(trove: Trove, monkeypatch: pytest.MonkeyPatch) -> None:
    user = {"name": "second", "password": "x"}
    monkeypatch.setattr(accounts, "GRANTS_MAX", 1)
    trove.send(413, f"POST {trove.main}/users", {"users": [user | {"databases": [SHOP]}]})
    monkeypatch.setattr(accounts, "ACCOUNTS_MAX", 1)
    trove.send(413, f"POST {trove.main}/users", {"users": [user]})
    point = {"instanceRef": trove.show(trove.main)["id"]}
    branch = {"name": "branch", "restorePoint": point, "users": [user]}
    trove.send(413, "POST /instances", {"instance": branch})


def test_root_user(trove: Trove) -> None:
    path = f"{trove.main}/root"
    trove.send(404, f"DELETE {path}")
    user = trove.send(200, f"POST {path}")["user"]
    assert (user["name"], trove.desired["root_password"]) == ("root", user["password"])
    assert trove.show(path) is True
    trove.send(204, f"DELETE {path}")
    assert trove.show(path) is trove.desired["root_enabled"] is False


def test_configuration_group_reaches_its_instances(trove: Trove) -> None:
    def body(**values: object) -> JsonObject:
        return {"configuration": {"name": "tuned", "values": values}}

    trove.send(422, "POST /configurations", body(archive_command="sh"))
    group_id = trove.send(200, "POST /configurations", body(work_mem=64))["configuration"]["id"]
    path = f"/configurations/{group_id}"
    trove.send(202, f"PUT {trove.main}", {"instance": {"configuration": group_id}})
    trove.send(200, f"PATCH {path}", body(lock_timeout=5))
    assert trove.desired["settings"] == {"work_mem": 64, "lock_timeout": 5}
    trove.send(202, f"PUT {path}", body(work_mem=128))
    assert trove.desired["settings"] == {"work_mem": 128}
    assert trove.show(path)["instance_count"] == 1
    trove.send(400, f"DELETE {path}")
    trove.send(202, f"PUT {trove.main}", {"instance": {}})
    assert trove.desired["settings"] == {}
    trove.send(202, f"DELETE {path}")


def test_branch_defaults_to_its_source(trove: Trove) -> None:
    point = {"instanceRef": trove.show(trove.main)["id"]}
    too_early = {"name": "past", "restorePoint": {**point, "time": "2001-01-01T00:00:00Z"}}
    assert "retention" in str(trove.send(400, "POST /instances", {"instance": too_early}))
    schedule = {"time": "03:00", "retention_days": 7}
    body = {"name": "branch", "restorePoint": point, "backup_schedule": schedule}
    trove.send(404, "POST /instances", {"instance": body}, who="other")
    branch = trove.create(body)
    assert trove.show(branch)["backup_schedule"] == schedule
    assert trove.show(f"{branch}/users") == trove.show(f"{trove.main}/users")
    trove.send(202, f"DELETE {branch}")
    trove.wait_until(lambda: len(trove.show("/instances")) == 1)


def test_quotas(trove: Trove) -> None:
    path = f"/mgmt/quotas/{PROJECTS['demo']}"
    trove.send(200, f"PUT {path}", {"quotas": {"instances": 7}}, who="admin")
    assert {"resource": "instances", "limit": 7, "in_use": 1, "reserved": 0} in trove.show(path)
    assert trove.show("/limits")[0]["max_instances"] == 7
    trove.send(403, f"GET {path}", who="other")


def test_public_access_needs_the_floating_ip_quota(trove: Trove) -> None:
    path, prefix = f"/quotas/{PROJECTS['demo']}", "/network/v2.0"
    assert trove.admin("PUT", path, {"quota": {"floatingip": 0}}, prefix=prefix).status == 200
    public = {"access": {"is_public": True}}
    assert "floatingip" in str(trove.send(413, f"PUT {trove.main}", {"instance": public}))
    trove.send(413, "POST /instances", {"instance": NEW | public})
    trove.admin("DELETE", path, prefix=prefix)


def test_other_projects_and_readers_change_nothing(trove: Trove) -> None:
    """The rows of the access matrix are sent with the IDs of real resources."""
    instance_id = trove.show(trove.main)["id"]
    backup = {"backup": {"name": "x", "instance": instance_id, "storage_driver": "cinder"}}
    group = {"configuration": {"name": "x", "values": {}}}
    ids = {
        "backups": trove.send(202, "POST /backups", backup)["backup"]["id"],
        "configurations": trove.send(200, "POST /configurations", group)["configuration"]["id"],
    }
    text = (resources.files("ringstack.services.database") / "access.yaml").read_text()
    for collection, resource_id in ids.items():
        text = text.replace(f"{collection}/victim", f"{collection}/{resource_id}")
        trove.send(404, f"GET /{collection}/{resource_id}", who="other")
    text = text.replace("victim", instance_id).replace("<project>", PROJECTS["demo"])
    for row in yaml.safe_load(text.replace(" /v1.0", " "))["rows"]["database"]:
        ((request, body),) = row.items()
        trove.send(403, request, body, who="demo:reader")
        if request not in {"POST /instances", "POST /configurations"}:
            trove.send(403 if "quotas" in request else 404, request, body, who="other")
    trove.wait_until(lambda: trove.show(trove.main)["status"] == "ACTIVE")
    assert [row["status"] for row in trove.show(f"{trove.main}/backups")] == ["COMPLETED"]


@pytest.mark.parametrize(
    ("report", "operating_status", "reason"),
    [
        ({"healthy": False, "error": "timed out"}, "SHUTDOWN", "timed out"),
        ({"volume_used_bytes": 990 << 20, "volume_total_bytes": 1 << 30}, "RUNNING", "is full"),
        ({"fault": "The engine has crashed."}, "RUNNING", "has crashed"),
    ],
)
def test_status_describes_the_service(
    trove: Trove, report: JsonObject, operating_status: str, reason: str
) -> None:
    trove.extra_report = report
    trove.wait(2)
    view = trove.show(trove.main)
    assert (view["status"], view["operating_status"]) == ("ERROR", operating_status)
    assert reason in view["fault"]["message"]
    assert "ERROR" in {entry["status"] for entry in trove.show("/instances")}
    trove.extra_report = {}
    trove.wait(2)
    view = trove.show(trove.main)
    assert (view["status"], view["operating_status"], "fault" in view) == (
        "ACTIVE",
        "HEALTHY",
        False,
    )


def test_each_grant_request_reaches_the_agent(trove: Trove) -> None:
    user = {"name": "twice", "password": "a secret", "databases": [SHOP]}
    trove.send(202, f"POST {trove.main}/users", {"users": [user]})
    grant_ids = set()
    for _ in range(2):
        trove.send(202, f"PUT {trove.main}/users/twice/databases", {"databases": [SHOP]})
        grant_ids.add(trove.desired["grant_ids"]["twice"]["shop"])
    assert len(grant_ids) == 2
    trove.send(202, f"DELETE {trove.main}/users/twice")
