"""Trove's Tempest plugin, `openstack database` and Terraform's provider, with real engines.

The guests run in namespaces. docs/reference/conformance-database.md lists the excluded tests.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.api.client_programs import PROGRAMS, PROVIDER, PROVIDER_DIR
from tests.support import figures, tempest_run, tool_install
from tests.support.labs.engine_cloud import EngineCloud, engine_cloud, until

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "trove"
PACKAGES = (
    *(tempest_run.TEMPEST, "trove-tempest-plugin==2.8.0"),
    "eventlet==0.41.4",  # The plugin uses oslo.service's default backend without depending on it.
    *("python-openstackclient==10.5.0", "python-troveclient==8.11.0"),
)
CLASS_SUFFIXES = {"postgresql": "PostgreSQL", "mariadb": "MariaDB"}
VOLUME_TYPE = "lvmdriver-1"  # The plugin's default.
FIGURES = {
    "postgresql": "trove-tempest-plugin, PostgreSQL",
    "mariadb": "trove-tempest-plugin, MariaDB",
}


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with the suite's and the client's executables."""
    return tool_install.environment(VENV, *PACKAGES)


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EngineCloud]:
    """A cloud with both engines, two flavors and the volume type that the suites expect."""
    with engine_cloud(tmp_path_factory.mktemp("trove"), list(CLASS_SUFFIXES)) as running:
        running.call("POST", "/volume/v3/types", {"volume_type": {"name": VOLUME_TYPE}})
        for name, ram_mb in (("d3", 512), ("d4", 640)):
            flavor = {"id": name, "name": name, "vcpus": 1, "ram": ram_mb, "disk": 3}
            running.call("POST", "/compute/v2.1/flavors", {"flavor": flavor})
        yield running


def version_of(cloud: EngineCloud, engine: str) -> str:
    versions = cloud.call("GET", f"/database/v1.0/datastores/{engine}/versions")["versions"]
    return str(versions[0]["name"])


def network_id(cloud: EngineCloud, name: str) -> str:
    return str(cloud.call("GET", f"/network/v2.0/networks?name={name}")["networks"][0]["id"])


def test_openstack_database_commands(cloud: EngineCloud, tools: Path) -> None:
    def run(command: str) -> str:
        return cloud.run(tools / "openstack", *command.split()).stdout

    def show(command: str) -> Any:
        return json.loads(run(f"{command} -f json"))

    def settle() -> None:
        def statuses() -> set[str]:
            instances = cloud.call("GET", "/database/v1.0/instances/detail")["instances"]
            assert not any("fault" in row for row in instances), instances
            return {row["status"] for row in instances}

        until(lambda: statuses() <= {"ACTIVE"}, "the instances", 300)

    def sql(name: str, statement: str) -> str:
        instances = cloud.call("GET", "/database/v1.0/instances")["instances"]
        address = next(row["ip"][0] for row in instances if row["name"] == name)
        return client.run("psql", f"postgres://app:secret@{address}/shop", "-Atc", statement).stdout

    client, version = cloud.client(), version_of(cloud, "postgresql")
    datastore = f"--datastore postgresql --datastore-version {version}"
    assert show("datastore show postgresql")["default_version"] == version
    assert show(f"database configuration parameter list {version} --datastore postgresql")
    assert "d3" in {row["ID"] for row in show("database flavor list")}
    assert "max_instances" in run("database limit list")
    instance = show(
        f"database instance create main --flavor d3 --size 1 {datastore} "
        "--databases shop --users app:secret"
    )
    settle()
    sql("main", "CREATE TABLE t AS SELECT 7")
    group = show(f'database configuration create tuned {{"work_mem":8192}} {datastore}')
    for command in (
        "db create main logs",
        "user create main reporter secret --databases logs",
        "user grant access main app logs",
        "user revoke access main app logs",
        "user update attributes main reporter --new_name auditor",
        "root enable main",
        f"configuration attach main {group['id']}",
        "instance restart main",
        "instance resize volume main 2",
        f"instance upgrade main {version}",
        f"backup create nightly --instance {instance['id']}",
        "instance create restored --flavor d3 --size 2 --backup nightly",
        "instance create replica --replica-of main",
    ):
        run(f"database {command}")
        settle()
    assert {row["Name"] for row in show("database user list restored")} == {"app", "auditor"}
    roles = {row["Name"]: row["Role"] for row in show("database instance list")}
    assert roles == {"main": "primary", "replica": "replica", "restored": ""}
    assert [sql(name, "TABLE t") for name in roles] == ["7\n"] * 3
    for command in (
        "instance promote replica",
        "instance detach main",
        "instance delete main replica restored",
        "backup delete nightly",
        "configuration delete tuned",
    ):
        run(f"database {command}")
        settle()
    assert {
        row["In Use"] for row in show(f"database quota show {cloud.env['OS_PROJECT_NAME']}")
    } == {0}


@pytest.mark.parametrize("engine", CLASS_SUFFIXES)
def test_tempest_plugin_passes(
    cloud: EngineCloud, tools: Path, tmp_path: Path, engine: str
) -> None:
    """Set TROVE_TESTS to a regular expression to run only a subset."""
    workspace, subset = tmp_path / "workspace", os.environ.get("TROVE_TESTS", "")
    text = tempest_run.configuration(
        cloud,
        workspace,
        *tempest_run.SERVICES,
        auth={"create_isolated_networks": False},
        network={"public_network_id": network_id(cloud, "public")},
        database={
            "enabled_datastores": engine,
            "default_datastore_versions": f"{engine}:{version_of(cloud, engine)}",
            "rebuild_image_id": cloud.images[engine]["id"],
            "shared_network": "",  # Each class creates a network and a router.
            "remove_swift_account": False,
            "run_full_tests": True,
            "database_build_timeout": 300,
            "database_restore_timeout": 300,
        },
    )
    excluded = "SSL|test_instance_upgrade"
    regex = (
        rf"^trove_tempest_plugin\.(?!.*({excluded}))(?=.*{CLASS_SUFFIXES[engine]}\.).*({subset})"
    )
    results, output = tempest_run.run(
        workspace, text, regex, concurrency=6, timeout_s=1400, tools=tools
    )
    assert set(results.values()) == {"ok"}, output[-20_000:]
    if not subset:
        figures.check(FIGURES[engine], results, output)


def test_terraform_resources_have_no_drift(cloud: EngineCloud, tmp_path: Path) -> None:
    """The users can log in, a second plan is empty, import works and destroy leaves nothing."""
    (tmp_path / "terraform-provider-openstack").symlink_to(tool_install.go(PROVIDER_DIR, PROVIDER))
    override = f'"terraform-provider-openstack/openstack" = "{tmp_path}"'
    (tmp_path / "rc").write_text(
        f"provider_installation {{\ndev_overrides {{\n{override}\n}}\n}}\n"
    )
    shutil.copy(PROGRAMS / "database.tf", tmp_path)
    variables = (
        *(f"TF_CLI_CONFIG_FILE={tmp_path / 'rc'}", "TF_INPUT=0"),
        f"TF_VAR_engine_version={version_of(cloud, 'mariadb')}",
        f"TF_VAR_network_id={network_id(cloud, 'private')}",
    )

    def terraform(*words: str) -> str:
        return cloud.run(
            "env", *variables, tool_install.program("tofu", "opentofu"), *words, cwd=tmp_path
        ).stdout

    terraform("apply", "-auto-approve")
    instance_id, address = (terraform("output", "-raw", name) for name in ("id", "address"))
    client, query = cloud.client(), "SELECT @@max_connections, @@global.collation_server"
    for user, database in (("app", "shop"), ("reporter", "logs")):
        login = f"--host={address}", f"--user={user}", "--password=secret", database
        assert client.run("mariadb", *login, "-Ne", query).stdout == "200\tlatin1_swedish_ci\n"
    terraform("state", "rm", "openstack_db_database_v1.logs")
    terraform("import", "openstack_db_database_v1.logs", f"{instance_id}/logs")
    terraform("plan", "-detailed-exitcode")  # Fails if changes are pending.
    terraform("destroy", "-auto-approve")
    for collection in ("instances", "configurations"):
        assert cloud.call("GET", f"/database/v1.0/{collection}")[collection] == []
