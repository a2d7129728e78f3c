"""The status, history quota and upgrade of real database instances, with guests in namespaces."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import requests

from core.auth.service_token import RESERVED_DOMAIN_ID
from core.errors import Refused
from tests.support.labs.engine_cloud import SITE_DIRECTORY, EngineCloud, engine_cloud, until
from tests.support.releases import export_previous_release
from tests.system.databases.database_instances import API, PASSWORD, DatabaseCloud, Instance

pytestmark = [pytest.mark.slow, pytest.mark.long]

BEFORE_RESERVED_DOMAIN = "f65f5079"
OS_USERS = {"postgresql": "postgres", "mariadb": "mysql"}


class Database(Instance):
    """An instance of either engine with the table `t`."""

    def __init__(self, harness: DatabaseCloud, engine: str) -> None:
        user = {"name": "app", "password": PASSWORD, "databases": [{"name": "bench"}]}
        contents = {"databases": [{"name": "bench"}], "users": [user]}
        super().__init__(harness, datastore={"type": engine}, volume={"size": 1}, **contents)
        self.engine = engine
        self.address = self.wait().show()["ip"][0]
        self.sql("CREATE TABLE t (v text)")

    def command(self, statement: str) -> list[str]:
        if self.engine == "postgresql":
            return self.harness.client.command("psql", "-XAtqc", statement, self.url)
        login = f"-h{self.address}", "-uapp", f"-p{PASSWORD}", "--skip-ssl-verify-server-cert"
        return self.harness.client.command("mariadb", "-NB", *login, "bench", "-e", statement)

    def sql(self, statement: str) -> str:
        return subprocess.check_output(self.command(statement), text=True, timeout=300).strip()

    def accepts_select(self) -> bool:
        return not subprocess.run(self.command("SELECT v FROM t"), check=False).returncode

    def shell(self, script: str) -> str:
        return self.harness.cloud.run_in_guest(self.show()["server_id"], script)

    def act(self, action: dict[str, Any], prefix: str = "") -> None:
        self.harness.cloud.call("POST", f"{API}{prefix}/instances/{self.id}/action", action)

    def wait_for(self, status: str, reason: str = "") -> None:
        def matches() -> bool:
            view = self.show()
            return view["status"] == status and reason in view.get("fault", {}).get("message", "")

        until(matches, f"the status {status} {reason}", 240)
        assert (self.show()["operating_status"] == "HEALTHY") == (status == "ACTIVE")


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DatabaseCloud]:
    with engine_cloud(tmp_path_factory.mktemp("service"), list(OS_USERS)) as cloud:
        yield DatabaseCloud(cloud)


@pytest.mark.parametrize("engine", OS_USERS)
def test_status_follows_a_frozen_engine_and_a_full_volume(
    harness: DatabaseCloud, engine: str
) -> None:
    database = Database(harness, engine)
    database.sql("INSERT INTO t VALUES ('kept')")
    database.shell("kill -STOP $(cat /run/database.pid)")
    database.wait_for("ERROR", "does not respond")
    database.shell(f"pkill -STOP -u {OS_USERS[engine]}")
    database.act({"restart": {}})
    database.wait_for("ACTIVE")

    # The agent is frozen too, so only a reboot ends this restart.
    database.shell(f"pkill -STOP -u {OS_USERS[engine]}; pkill -STOP -x python3")
    database.act({"restart": {}})
    database.act({"reboot": {}}, "/mgmt")
    database.wait_for("ACTIVE")

    database.shell("fallocate -l $(($(df --output=avail -B1 /data | tail -1) - 50000000)) /data/x")
    rows = "generate_series(1, 200000)" if engine == "postgresql" else "seq_1_to_200000"
    insert = f"INSERT INTO t SELECT repeat('x', 1000) FROM {rows}"
    # MariaDB may wait for free space instead of failing.
    assert subprocess.run(["timeout", "30", *database.command(insert)], check=False).returncode
    database.wait_for("ERROR", "volume is full")
    database.act({"resize": {"volume": {"size": 2}}})
    database.wait_for("ACTIVE")
    database.sql("INSERT INTO t VALUES ('kept')")
    assert database.sql("SELECT count(*) FROM t WHERE v = 'kept'") == "2"
    harness.delete_instances()


def test_history_quota_shortens_the_window_and_loses_no_data(
    harness: DatabaseCloud, tmp_path: Path
) -> None:
    cloud, database = harness.cloud, Database(harness, "postgresql")
    moment = datetime.now(UTC).isoformat()
    database.sql("INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 5000)")
    for _ in range(12):
        database.sql("UPDATE t SET v = v")
        database.sql("VACUUM FULL t")
    until(lambda: database.show()["history_bytes"] > 0, "the size of the history")
    quotas = f"{API}/mgmt/quotas/{database.show()['tenant_id']}"
    cloud.call("PUT", quotas, {"quotas": {"history": 0}})
    until(lambda: database.show()["history_bytes"] == 0, "the deletion of the history")
    with pytest.raises(Refused, match="outside the retention period"):
        Instance(harness, restorePoint={"instanceRef": database.id, "time": moment})
    cloud.call("PUT", quotas, {"quotas": {"history": 40}})
    database.sql("INSERT INTO t VALUES ('last')")
    ca_file = str(tmp_path / "ca.pem")
    uri = cloud.command("database", "branch", database.id, "copy", "--ca-file", ca_file).strip()
    assert "sslmode=verify-full" in uri
    result = harness.client.run(
        "psql", "-XAtc", "SELECT count(*) FROM t", f"{uri}&password={PASSWORD}"
    )
    assert result.stdout.strip() == "5001"
    harness.delete_instances()


def plant_member(cloud: EngineCloud, project_id: str) -> Any:
    """Give a new user a role on a project, and return a function that logs it in."""
    body = {"user": {"name": "insider", "password": PASSWORD}}
    user_id = cloud.call("POST", "/identity/v3/users", body)["user"]["id"]
    role_id = cloud.call("GET", "/identity/v3/roles?name=member")["roles"][0]["id"]
    cloud.call("PUT", f"/identity/v3/projects/{project_id}/users/{user_id}/roles/{role_id}")
    identity = {
        "methods": ["password"],
        "password": {"user": {"id": user_id, "password": PASSWORD}},
    }
    auth = {"auth": {"identity": identity, "scope": {"project": {"id": project_id}}}}
    return lambda: requests.post(f"{cloud.env['OS_AUTH_URL']}/auth/tokens", json=auth, timeout=60)


def test_upgrade_retains_the_databases_and_ends_planted_roles(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    source = export_previous_release(tmp_path / "old", BEFORE_RESERVED_DOMAIN, ["docs"])
    with engine_cloud(tmp_path, [], source=source) as cloud:
        (project,) = cloud.call("GET", "/identity/v3/projects?name=service")["projects"]
        assert project["domain_id"] == "default"
        cloud.add_image("postgresql", project["id"])
        harness, log_in = DatabaseCloud(cloud), plant_member(cloud, project["id"])
        headers = {"X-Auth-Token": log_in().headers["X-Subject-Token"]}
        database = Database(harness, "postgresql")
        database.sql("INSERT INTO t VALUES ('old')")
        body = {"backup": {"name": "old", "instance": database.id, "storage_driver": "cinder"}}
        backup_id = cloud.call("POST", f"{API}/backups", body)["backup"]["id"]
        database.wait_for("ACTIVE")

        cloud.down()
        cloud.inside = ("env", f"PYTHONPATH={SITE_DIRECTORY}")
        cloud.up(guests=True)
        (moved,) = cloud.call("GET", "/identity/v3/projects?name=service")["projects"]
        assert (moved["id"], moved["domain_id"]) == (project["id"], RESERVED_DOMAIN_ID)
        volumes = cloud.env["OS_AUTH_URL"].partition("/identity")[0] + "/volume/v3/volumes"
        assert requests.get(volumes, headers=headers, timeout=60).status_code == 401
        assert log_in().status_code == 401
        quotas = cloud.call("GET", f"{API}/mgmt/quotas/{database.show()['tenant_id']}")["quotas"]
        assert {quota["resource"]: quota["limit"] for quota in quotas}["history"] == -1
        harness.client = cloud.client()
        until(database.accepts_select, "the start of the engine")
        database.wait_for("ACTIVE")
        for point in {"backupRef": backup_id}, {"instanceRef": database.id}:
            assert Instance(harness, restorePoint=point).wait().sql("SELECT v FROM t") == "old"
