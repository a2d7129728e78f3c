"""A cloud with database instances and a client on their network."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from tests.support.labs.engine_cloud import EngineCloud, until

API = "/database/v1.0"
PASSWORD = "acceptance-secret"
TIMEOUT_S = 900
# Each pgbench transaction adds the same amount to all four sums.
DISTINCT_SUMS = """select count(distinct total) from (
    select sum(abalance) as total from pgbench_accounts
    union all select sum(tbalance) from pgbench_tellers
    union all select sum(bbalance) from pgbench_branches
    union all select sum(delta) from pgbench_history) as totals"""


class DatabaseCloud:
    """A cloud with a client on the network of its instances."""

    def __init__(self, cloud: EngineCloud) -> None:
        self.cloud, self.client = cloud, cloud.client()
        flavors = cloud.call("GET", "/compute/v2.1/flavors")["flavors"]
        network = cloud.call("GET", "/network/v2.0/networks?name=private")["networks"][0]
        self.defaults = {
            "name": "acceptance",
            "flavorRef": next(flavor["id"] for flavor in flavors if flavor["name"] == "small"),
            "volume": {"size": 2},
            "datastore": {"type": "postgresql"},
            "nics": [{"net-id": network["id"]}],
        }

    def create_primary(self) -> Instance:
        user = {"name": "app", "password": PASSWORD, "databases": [{"name": "bench"}]}
        primary = Instance(self, databases=[{"name": "bench"}], users=[user]).wait()
        self.client.run("pgbench", "--initialize", "--init-steps=dtGp", primary.url)
        primary.sql("create table marker (name text)")
        return primary

    def delete_instances(self) -> None:
        def remaining() -> Any:
            return self.cloud.call("GET", f"{API}/instances")["instances"]

        for view in sorted(remaining(), key=lambda view: "replica_of" not in view):
            if view["status"] != "SHUTDOWN":
                self.cloud.call("DELETE", f"{API}/instances/{view['id']}")
        until(lambda: not remaining(), "the deletion of all instances", TIMEOUT_S)


class Instance:
    """A database instance, which the constructor requests."""

    def __init__(self, harness: DatabaseCloud, **fields: Any) -> None:
        self.harness, self.url, self.requested_s = harness, "", time.monotonic()
        body = {"instance": harness.defaults | fields}
        self.id = harness.cloud.call("POST", f"{API}/instances", body)["instance"]["id"]
        self.path = f"{API}/instances/{self.id}"

    def show(self) -> Any:
        return self.harness.cloud.call("GET", self.path)["instance"]

    def is_active(self) -> bool:
        view = self.show()
        if view["status"] == "ERROR":
            console = self.harness.cloud.console_log(view["server_id"] or "none")
            pytest.fail(f"{view['fault']}\n{console[-4000:]}")
        return bool(view["status"] == "ACTIVE")

    def wait(self) -> Instance:
        until(self.is_active, f"instance {self.id}", TIMEOUT_S)
        print(f"{self.id} is ACTIVE {time.monotonic() - self.requested_s:.1f} s after its request")
        self.url = f"postgresql://app:{PASSWORD}@{self.show()['ip'][0]}/bench?connect_timeout=30"
        return self

    def delete(self) -> None:
        self.harness.cloud.call("DELETE", self.path)

    def sql(self, statement: str) -> str:
        return self.harness.client.run("psql", "-XAtqc", statement, self.url).stdout.strip()

    def accepts_write(self) -> bool:
        statement = "begin read write; insert into marker values ('probe'); commit"
        return not self.harness.client.run(
            "psql", "-Xc", statement, self.url, check=False
        ).returncode

    def commits(self) -> int:
        return int(self.sql("select count(*) from pgbench_history"))

    @contextlib.contextmanager
    def under_load(self) -> Iterator[subprocess.Popen[str]]:
        """Run pgbench, at a rate that leaves processor time for other guests."""
        options = "--no-vacuum", "--client=2", "--rate=20", "--time=7200"
        command, before = self.harness.client.command("pgbench", *options, self.url), self.commits()
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as pgbench:
            try:
                until(lambda: self.commits() > before + 20, "the first transactions of pgbench")
                yield pgbench
            finally:
                pgbench.kill()

    def check_copy(self, at_least: int) -> None:
        """Assert that this copy is consistent and writable, and has its source's commits."""
        assert self.commits() >= at_least
        assert self.sql(DISTINCT_SUMS) == "1"
        assert self.accepts_write()
        users = self.harness.cloud.call("GET", f"{self.path}/users")["users"]
        assert [user["name"] for user in users] == ["app"]

    def check_branch_and_history(self) -> Instance:
        """Restore this instance to a time and branch it under load, and return the branch."""
        with self.under_load() as pgbench:
            self.sql(f"insert into marker values ('before {self.id}')")
            earlier_commits, moment = self.commits(), datetime.now(UTC).isoformat()
            self.sql(f"insert into marker values ('after {self.id}')")
            later_commits = self.commits()
            until(lambda: self.commits() > later_commits + 20, "further transactions")
            acknowledged = self.commits()
            branch = Instance(self.harness, restorePoint={"instanceRef": self.id}).wait()
            past = Instance(self.harness, restorePoint={"instanceRef": self.id, "time": moment})
            assert pgbench.poll() is None
        branch.check_copy(acknowledged)
        past.wait().check_copy(earlier_commits)
        assert past.commits() <= later_commits
        markers = past.sql(f"select name from marker where name like '%{self.id}'")
        assert markers == f"before {self.id}"
        past.delete()
        return branch

    def back_up(self, **fields: Any) -> str:
        cloud, body = self.harness.cloud, {"name": "acceptance", "instance": self.id, **fields}
        backup_id: str = cloud.call("POST", f"{API}/backups", {"backup": body})["backup"]["id"]
        until(self.is_active, "the end of the backup", TIMEOUT_S)
        assert cloud.call("GET", f"{API}/backups/{backup_id}")["backup"]["status"] == "COMPLETED"
        return backup_id

    def clone_seconds(self) -> float:
        """Return the time from the request for a branch until its volume exists."""
        branch = Instance(self.harness, restorePoint={"instanceRef": self.id})
        path = f"/volume/v3/volumes/{branch.show()['volume_id']}"
        cloud, ready = self.harness.cloud, {"available", "reserved", "attaching", "in-use"}
        until(lambda: cloud.call("GET", path)["volume"]["status"] in ready, "the clone")
        seconds = time.monotonic() - branch.requested_s
        branch.delete()
        return seconds
