"""Tests of the pages for databases and Spark jobs, on an in-process control plane."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.loop import Agent, CommandLog
from computed.contract import Capacity
from computed.service import Service as ComputeService
from ringstack.dashboard.connection_string import connection_string, default_login
from tests.dashboard.data_resources import FakeEngines
from tests.support.services.compute_harness import LocalApi
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser


def test_connection_string_prefers_the_public_address() -> None:
    addresses = [
        {"type": "private", "address": "10.0.0.5"},
        {"type": "public", "address": "1.2.3.4"},
    ]
    instance = {"addresses": addresses, "port": 5432, "datastore": {"type": "postgresql"}}
    users: list[Any] = [
        {"name": "a", "databases": []},
        {"name": "b@", "databases": [{"name": "?"}]},
    ]
    assert (
        connection_string(instance, *default_login(users), "/my ca.pem")
        == "postgresql://b%40@1.2.3.4:5432/%3F?sslmode=verify-full&sslrootcert=/my%20ca.pem"
    )
    instance |= {"port": 3306, "datastore": {"type": "mariadb"}}
    uri = connection_string(instance, *default_login([]))
    assert uri == "mysql://root@1.2.3.4:3306/?ssl-mode=REQUIRED"
    assert connection_string({}, "root", "") == ""


def test_pages_without_images_explain_the_next_step(private_harness: ConsoleHarness) -> None:
    admin = ConsoleUser(private_harness)
    assert "ringstack image build postgresql" in admin.get("/console/databases/new").main
    assert "ringstack spark submit" in admin.get("/console/spark-jobs").main
    path = "/console/project/" + "a" * 32 + "/limits"
    names = admin.get(path).values("//main//input[@inputmode]/@name")
    fields = {name: "7" for name in names if name.startswith(("Databases.", "Spark."))}
    page = admin.post(path, **fields)
    assert (page.status, len(fields)) == (200, 10)
    assert {page.values(f"//input[@name='{name}']/@value")[0] for name in fields} == {"7"}


@pytest.fixture
def host(private_harness: ConsoleHarness, tmp_path: Path) -> Iterator[FakeHypervisor]:
    hypervisor = FakeHypervisor(private_harness.env, Capacity(16, 4096, 100, "QEMU", 7, "host"))
    api = LocalApi(private_harness.context.require(ComputeService), "host")
    agent = Agent("host", hypervisor, api, CommandLog(tmp_path / "commands.json"))
    private_harness.run(agent.reconcile_once())
    task = private_harness.loop.create_task(agent.run_forever())
    yield hypervisor
    task.cancel()
    private_harness.run(asyncio.wait([task]))


@pytest.mark.slow
@pytest.mark.long
def test_life_of_an_instance(private_harness: ConsoleHarness, host: FakeHypervisor) -> None:
    admin = ConsoleUser(private_harness)
    change = FakeEngines(private_harness, admin, host).change
    admin.post("/console/flavors", name="small", vcpus="1", ram="256", disk="1")
    admin.post("/console/networks", name="own", range="10.9.0.0/24")
    page = admin.get("/console/databases/new")
    form = {
        name: page.values(f"//select[@name='{name}']/option/@value")[0]
        for name in ("flavor", "network")
    }
    login = {"database": "orders", "user": "app", "password": "secret"}
    form |= {"name": "shop", "size": "1"}
    rejected = admin.post("/console/databases", datastore="oracle/1", **form)
    assert (rejected.status, "'oracle' cannot be found" in rejected.main) == (400, True)
    page = change("/console/databases", datastore="postgresql/17.6", **form, **login)
    url = page.path
    assert "Healthy" in page.main
    assert "postgresql://app@10.9.0." in page.main
    assert admin.get(f"{url}/download").text.startswith("-----BEGIN CERTIFICATE")

    change(f"{url}/add-database", name="reports")
    page = change(f"{url}/add-user", name="bi", password="secret", database=["orders", "reports"])
    assert "bi orders, reports" in page.main
    assert "Delete user bi?" in admin.post(f"{url}/drop-user", target="bi@%").main
    change(f"{url}/drop-user", target="bi@%", sure="yes")
    assert "reports" not in change(f"{url}/drop-database", target="reports", sure="yes").main
    assert "Password of root" in admin.post(f"{url}/root", sure="yes").main
    assert "Root user disabled" in change(f"{url}/disable-root", sure="yes").main

    assert "Daily at 04:30 UTC" in change(f"{url}/schedule", time="04:30", days="3").main
    assert "No backups are scheduled" in change(f"{url}/unschedule").main
    [backup] = change(f"{url}/backup", name="monday").values("//button[@name='backup']/@value")
    assert "Restore backup monday" in admin.get(f"/console/databases/new?backup={backup}").main
    assert "postgresql://app@" in change("/console/databases", backup=backup, **form).main
    assert "Volume 2 GB" in change(f"{url}/grow", size="2").main
    assert "Healthy" in change(f"{url}/restart", sure="yes").main

    [time] = admin.get(f"{url}/copies").values("//input[@name='time']/@value")
    assert "Healthy" in change(f"{url}/restore", name="earlier", time=time).main
    rejected = admin.post(f"{url}/restore", name="ancient", time="2020-01-01T00:00")
    assert "outside the retention period" in rejected.main
    branch = change(f"{url}/branch", name="test").path
    replica = change(f"{url}/replica", name="standby").path
    assert "read-only replica" not in change(f"{replica}/promote", sure="yes").main
    assert "read-only replica of standby" in admin.get(f"{url}/copies").main
    assert "4 database instances" in change(f"{branch}/delete", sure="yes").main
    page = change("/console/databases/backups/delete", backup=backup, sure="yes")
    assert "No backups yet" in page.main
