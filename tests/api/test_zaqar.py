"""Zaqar's Tempest plugin and the `openstack messaging` commands, run against a real cloud."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest
import requests

from tests.support import figures, tempest_run, tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning"),  # From within openstacksdk.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]
VENV = Path(__file__).parents[2] / ".venv" / "zaqar"
PACKAGES = (
    *("tempest==47.0.0", "zaqar-tempest-plugin==4.3.0"),
    *("python-openstackclient==10.5.0", "python-zaqarclient==4.7.0"),
)
CLIENT_ID = str(uuid.UUID(int=1))


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with the suite's and the client's executables."""
    return tool_install.environment(VENV, *PACKAGES)


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("zaqar") / "data")
    running.up()
    yield running
    running.end()


class Messaging:
    """The `openstack messaging` command. `used` collects the subcommands that have run."""

    def __init__(self, cloud: RunningCloud, tools: Path) -> None:
        self._cloud = cloud
        self._openstack = tools / "openstack"
        self.used: set[str] = set()

    def run(self, command: str, *arguments: str) -> str:
        self.used.add(f"messaging {command}")
        return self._cloud.run(self._openstack, "messaging", *command.split(), *arguments).stdout

    def json(self, command: str, *arguments: str) -> Any:
        return json.loads(self.run(command, *arguments, "-f", "json"))

    def available(self) -> set[str]:
        listing = ("command", "list", "--group", "openstack.messaging", "-f", "json")
        [group] = json.loads(self._cloud.run(self._openstack, *listing).stdout)
        return {name for name in group["Commands"] if name.split()[1] not in {"pool", "flavor"}}


def test_every_messaging_command(cloud: RunningCloud, tools: Path) -> None:
    cli = Messaging(cloud, tools)
    assert cli.json("ping") == {"Pingable": True}
    assert json.loads(cli.run("health"))["storage_reachable"]
    assert "rel/queues" in json.loads(cli.run("homedoc"))["resources"]
    assert cli.json("queue create", "jobs") == {"Name": "jobs"}
    cli.run("queue set metadata", "jobs", '{"team": "red", "_default_message_ttl": 600}')
    assert cli.json("queue get metadata", "jobs")["Metadata"]["team"] == "red"
    assert [row["Name"] for row in cli.json("queue list", "--detailed")] == ["jobs"]

    cli.run("message post", "jobs", '[{"body": {"n": 1}}, {"body": 2}]', "--client-id", CLIENT_ID)
    listed = cli.json("message list", "jobs", "--echo", "--client-id", CLIENT_ID)
    assert [(row["Body"], row["TTL"]) for row in listed] == [({"n": 1}, 600), (2, 600)]
    [claimed] = cli.json("claim create", "jobs", "--limit", "1")
    claim_id = claimed["Claim_ID"]
    assert cli.json("claim query", "jobs", claim_id)[0]["Message"] == {"n": 1}
    assert cli.json("claim renew", "jobs", claim_id, "--ttl", "900")[0]["TTL"] > 900
    cli.run("claim release", "jobs", claim_id)
    assert cli.json("queue stats", "jobs")["Stats"]["messages"]["free"] == 2

    check_signed_url(cloud, cli.json("queue signed url", "jobs", "--ttl-seconds", "600"))
    identifier = cli.json("subscription create", "jobs", "https://example.com/a", "3600")["ID"]
    cli.run("subscription update", "jobs", identifier, "--ttl", "7200")
    assert cli.json("subscription show", "jobs", identifier)["TTL"] == 7200
    assert [row["ID"] for row in cli.json("subscription list", "jobs")] == [identifier]
    cli.run("subscription delete", "jobs", identifier)
    cli.run("queue purge", "jobs")
    assert cli.json("queue stats", "jobs")["Stats"]["messages"]["total"] == 0
    cli.run("queue delete", "jobs")
    assert cli.used == cli.available()


def check_signed_url(cloud: RunningCloud, grant: dict[str, str]) -> None:
    headers = {f"URL-{name}": grant[name] for name in ("Paths", "Methods", "Expires", "Signature")}
    headers |= {"X-Project-ID": grant["Project ID"], "Client-ID": str(uuid.UUID(int=2))}
    url = connect(cloud).endpoint_for("messaging") + grant["Paths"]
    assert len(requests.get(url, headers=headers, timeout=60).json()["messages"]) == 2
    assert requests.delete(f"{url}?pop=1", headers=headers, timeout=60).status_code == 404


def connect(cloud: RunningCloud) -> Any:
    names = ("auth_url", "username", "password", "project_name")
    credentials = {name: cloud.env[f"OS_{name.upper()}"] for name in names}
    return openstack.connect(**credentials, user_domain_id="default", project_domain_id="default")


def test_openstacksdk_and_access_rules(cloud: RunningCloud) -> None:
    connection = connect(cloud)
    connection.message.create_queue(name="sdk")
    connection.message.post_message("sdk", [{"body": {"n": 1}, "ttl": 60}])
    assert [message.body for message in connection.message.messages("sdk")] == [{"n": 1}]
    rule = {"service": "messaging", "method": "GET", "path": "/v2/queues/*/stats"}
    credential = connection.identity.create_application_credential(
        connection.current_user_id, "stats", access_rules=[rule]
    )
    limited = openstack.connect(
        auth_type="v3applicationcredential",
        auth_url=cloud.env["OS_AUTH_URL"],
        application_credential_id=credential.id,
        application_credential_secret=credential.secret,
    )
    headers = {"X-Auth-Token": limited.auth_token, "Client-ID": CLIENT_ID}
    url = f"{connection.endpoint_for('messaging')}/v2/queues/sdk"
    stats = requests.get(f"{url}/stats", headers=headers, timeout=60)
    assert stats.json()["messages"]["free"] == 1
    assert requests.get(f"{url}/messages", headers=headers, timeout=60).status_code == 401
    connection.message.delete_queue("sdk")


def test_zaqar_tempest_plugin_passes(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    workspace = tmp_path / "workspace"
    text = tempest_run.configuration(cloud, workspace, service_available={"zaqar": True})
    results, output = tempest_run.run(
        workspace, text, "zaqar_tempest_plugin.tests.v2", concurrency=2, timeout_s=900, tools=tools
    )
    positive = {name: result for name, result in results.items() if "_negative." not in name}
    negative = {name: result for name, result in results.items() if "_negative." in name}
    figures.check("zaqar-tempest-plugin, positive", positive, output)
    figures.check("zaqar-tempest-plugin, negative", negative, output)
