"""Policies, shared settings, activity and login links across real nodes on one PostgreSQL."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import unquote

import pytest
import requests

from core.errors import Unavailable
from ringstack.noded.cluster_state.activation import activate
from tests.support.labs.ha_lab import Api, HaLab, Machine, until
from tests.support.servers.postgres import PostgresServer
from tests.system.nodes import follows_the_database

pytestmark = [pytest.mark.slow, pytest.mark.long]

NETWORKS = "/network/v2.0/networks"
DENY = 'create_network: "!"\n'
SETTLE_S = 90


@pytest.fixture
def server() -> Iterator[PostgresServer]:
    server = PostgresServer()
    yield server
    server.stop()


def wait_for(subject: str, condition: Callable[[], object]) -> None:
    began = time.monotonic()
    until(condition, subject, SETTLE_S)
    print(f"{subject}: {time.monotonic() - began:.1f} s")


def creation_status(api: Api, machine: Machine) -> int:
    return api.at(machine).request("POST", NETWORKS, {"network": {}}).status_code


def rejects_weak_passwords(api: Api, machine: Machine) -> bool:
    body = {"user": {"name": f"user-{time.monotonic_ns()}", "password": "no-digits-here"}}
    try:
        return api.at(machine).request("POST", "/identity/v3/users", body).status_code == 400
    except requests.ConnectionError:  # The API process is restarting.
        return False


def doctor(machine: Machine) -> str:
    try:
        return machine.command("doctor")
    except Unavailable as error:
        return error.message


def check_activity_and_login_links(api: Api, lab: HaLab) -> None:
    first, second, third = lab.nodes
    for machine in lab.nodes:
        api.at(machine).call("POST", NETWORKS, {"network": {"name": f"at-{machine.name}"}})

    def newest_nodes() -> list[str]:
        events, marker = [], ""
        for _ in lab.nodes:
            page = api.at(second).call("GET", f"/operate/v1/activity?limit=1&marker={marker}")
            events, marker = [*events, *page["events"]], page["next"] or ""
        return [event["node"] for event in events]

    wait_for("all nodes' activity", lambda: newest_nodes() == ["n2", "n1", "n0"])
    link = api.at(first).call("POST", "/console/ticket")["url"]
    form = {"ticket": unquote(link.partition("ticket=")[2])}
    for machine, status in ((second, 303), (third, 401), (first, 401)):
        url, headers = f"{machine.api_url}/console/enter", {"Origin": machine.api_url}
        response = requests.post(url, form, headers=headers, allow_redirects=False, timeout=60)
        assert response.status_code == status
    assert api.request("POST", "/peer/activity", []).status_code == 404


def test_a_change_on_one_node_applies_on_all_nodes(tmp_path: Path, server: PostgresServer) -> None:
    with HaLab(tmp_path, database=server.new_database()) as lab:
        first, second, third = lab.nodes
        api = first.api()
        asyncio.run(activate(first.installation, [machine.name for machine in lab.nodes]))
        wait_for("activation", lambda: all(map(follows_the_database, lab.nodes)))
        check_activity_and_login_links(api, lab)

        third.command("password")
        password = third.installation.secrets().key
        wait_for("the stored password", lambda: first.installation.secrets().key == password)
        lab.read_credentials(first)
        api = second.api().at(first)

        third.power_off()
        assert api.call("GET", "/operate/v1/activity")["unreachable_nodes"] == [third.name]
        (second.installation.policy / "network.yaml").write_text(DENY)
        wait_for("the policy on another node", lambda: creation_status(api, first) == 403)
        storage = first.pids_of("objectd.main"), first.pids_of("proxy.main")
        assert "all nodes" in second.command("config", "set", "identity.password_regex", r".*\d")
        wait_for("the setting on another node", lambda: rejects_weak_passwords(api, first))
        assert (first.pids_of("objectd.main"), first.pids_of("proxy.main")) == storage
        file = first.installation.settings_file
        wait_for("the settings file", lambda: "\npassword_regex = " in file.read_text())
        first.cloud.configure({"encrypt_objects": True})
        assert "Applying encrypt_objects" in first.command("up", "--detach")
        wait_for("an edited file", lambda: second.installation.config().encrypt_objects)

        third.power_on()
        wait_for("the policy on a returned node", lambda: creation_status(api, third) == 403)
        wait_for("the setting on a returned node", lambda: rejects_weak_passwords(api, third))

        fourth = lab.add_machine()
        token = first.json("node", "token")
        options = "--token", token["token"], "--no-start", *lab.node_options(fourth)
        fourth.command("node", "join", token["address"], *options)
        assert (fourth.installation.policy / "network.yaml").read_text() == DENY
        assert fourth.installation.config().encrypt_objects

        with server.stopped():
            with pytest.raises(Unavailable, match="cannot reach the database"):
                second.command("config", "set", "shard_rows", "1000")
            (third.installation.policy / "network.yaml").unlink()
            wait_for("a pending change", lambda: "change is pending" in doctor(third))
        wait_for("the deletion on another node", lambda: creation_status(api, first) == 201)
