"""In-process tests of the launch form, a server's tabs, key pairs and flavors."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Iterator
from typing import Any

import pytest

from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.loop import Agent, CommandLog
from computed.contract import Capacity
from computed.service import Service as ComputeService
from core.errors import Refused
from ringstack.dashboard.pages.compute import servers as server_list
from ringstack.dashboard.pages.compute.server_request import (
    LaunchForm,
    check_boot_volume,
    server_spec,
    unused_key_name,
)
from tests.dashboard.api_setup import PUBLIC_KEY
from tests.dashboard.console_client import LoadedPage
from tests.support.services.compute_harness import LocalApi
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

API_CALLS_MAX = 6
COMPUTE, NETWORK = "/compute/v2.1", "/network/v2.0"
ALERT = "//p[@role='alert']/text()"


class Project:
    """A project with an image, two flavors, a routed network and a host with fake guests."""

    def __init__(self, harness: ConsoleHarness) -> None:
        self.harness, self.admin = harness, ConsoleUser(harness)
        self.external = self.create("network", name="world", **{"router:external": True})
        self.create("subnet", network_id=self.external, ip_version=4, cidr="192.0.2.0/24")
        self.bare = self.create("network", name="bare")
        way = f"new:{self.external}"
        self.admin.post("/console/networks", name="own", range="10.0.7.0/24", way=way)
        image = {"name": "linux", "disk_format": "raw", "container_format": "bare"}
        image_id = harness.call_api(self.admin, "POST", "/image/v2/images", image).body["id"]
        self.admin.put(f"/console/image/{image_id}/file", bytes(512))
        for name, ram in (("tiny", "64"), ("large", "128")):
            self.admin.post("/console/flavors", name=name, vcpus="1", ram=ram, disk="1")
        flavors = self.get(f"{COMPUTE}/flavors")["flavors"]
        self.flavors = {flavor["name"]: flavor["id"] for flavor in flavors}
        [network] = self.get(f"{NETWORK}/networks?name=own")["networks"]
        self.fields = {"image": image_id, "flavor": self.flavors["tiny"], "network": network["id"]}

    def get(self, path: str) -> Any:
        """Return the body of an API response."""
        return self.harness.call_api(self.admin, "GET", path).body

    def create(self, kind: str, **attributes: Any) -> str:
        """Create a network resource, and return its ID."""
        reply = self.harness.call_api(self.admin, "POST", f"{NETWORK}/{kind}s", {kind: attributes})
        return str(reply.body[kind]["id"])

    def launch(self, **fields: str | list[str]) -> LoadedPage:
        """Submit the launch form."""
        return self.admin.post("/console/servers", **{**self.fields, **fields})

    def servers(self, name: str) -> Any:
        """Return the servers with names that start with `name`."""
        return self.get(f"{COMPUTE}/servers/detail?name=^{name}")["servers"]


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    directory = tmp_path_factory.mktemp("servers")
    harness = ConsoleHarness(directory)
    hypervisor = FakeHypervisor(harness.env, Capacity(16, 4096, 100, "QEMU", 7, "host"))
    api = LocalApi(harness.context.require(ComputeService), "host")
    agent = Agent("host", hypervisor, api, CommandLog(directory / "commands.json"))
    harness.run(agent.reconcile_once())
    task = harness.loop.create_task(agent.run_forever())
    yield Project(harness)
    task.cancel()
    harness.run(asyncio.wait([task]))
    harness.close()


def test_pasted_user_data_gets_unix_line_endings_and_a_file_keeps_its_own() -> None:
    text = "#!/bin/sh\r\necho é\r\n"
    pasted, uploaded = LaunchForm(user_data=text), LaunchForm(user_data_file=text)
    assert base64.b64decode(server_spec(pasted)["user_data"]).decode() == "#!/bin/sh\necho é\n"
    assert base64.b64decode(server_spec(uploaded)["user_data"]).decode() == text


@pytest.mark.parametrize(
    "form",
    [
        LaunchForm(user_data="a", user_data_file="b"),
        LaunchForm(user_data="a" * 49_150),
        LaunchForm(delete_volume="yes"),
        LaunchForm(disk_size="0"),
        LaunchForm(groups=[]),
        LaunchForm(key="", public_key=PUBLIC_KEY),
    ],
)
def test_launch_field_without_effect_is_rejected(form: LaunchForm) -> None:
    with pytest.raises(Refused):
        server_spec(form)


def test_boot_volume_must_hold_its_image() -> None:
    image = {"min_disk": 0, "size": 1, "virtual_size": (2 << 30) + 1}
    check_boot_volume(image, 3)
    with pytest.raises(Refused, match="at least 3 GB"):
        check_boot_volume(image, 2)
    with pytest.raises(Refused, match="its own disk size"):
        check_boot_volume({**image, "block_device_mapping": "[]"}, 3)


def test_new_key_pair_gets_a_valid_unused_name() -> None:
    assert unused_key_name("web.example.org", []) == "web-example-org"
    assert unused_key_name("web", ["web", "web-2"]) == "web-3"
    assert unused_key_name("Ü", []) == "key"


def test_rejected_launch_form_keeps_its_values(project: Project) -> None:
    """The form also disables a network without a subnet, and explains an exceeded quota."""
    page = project.launch(name="many", count="11", key="", disk_size="2", user_data_file="echo")
    assert "Quota exceeded" in page.values(ALERT)[0]
    assert "You can also raise the quota" in page.main
    assert page.values("//input[@type='number']/@value") == ["11", "2"]
    assert page.values("//textarea/text()")[0].strip() == "echo"
    assert page.values("//select[@name='key']/option[@selected]/@value") == [""]
    assert page.values("//select[@name='network']/option[@disabled]/@value") == [project.bare]
    assert project.servers("many") == []


def test_each_server_gets_the_new_key_and_a_floating_ip(project: Project) -> None:
    page = project.launch(name="pool", count="2", key="*", outside=project.external)
    assert (page.status, "PRIVATE KEY" in page.main) == (200, True)
    servers = project.servers("pool")
    assert {(server["name"], server["key_name"]) for server in servers} == {
        ("pool-1", "pool"),
        ("pool-2", "pool"),
    }
    floating_ips = project.get(f"{NETWORK}/floatingips")["floatingips"]
    assert {address["port_details"]["device_id"] for address in floating_ips} == {
        server["id"] for server in servers
    }


def test_private_key_is_shown_if_the_floating_ip_fails(project: Project) -> None:
    network = project.create("network", name="isolated")
    project.admin.post(f"/console/network/{network}/subnet", range="10.0.9.0/24")
    page = project.launch(name="alone", network=network, key="*", outside=project.external)
    assert "alone was created without a floating IP" in page.values(ALERT)[0]
    assert "PRIVATE KEY" in page.main


def test_automatic_evacuation_is_chosen_at_launch_and_changed_later(project: Project) -> None:
    path = project.launch(name="guarded", evacuation="yes").path
    assert "Disable automatic evacuation" in project.admin.until(path, "Running").main
    assert project.servers("guarded")[0]["metadata"] == {"HA_Enabled": "True"}
    assert "Enable automatic evacuation" in project.admin.post(f"{path}/disable-evacuation").main
    assert project.servers("guarded")[0]["metadata"] == {"HA_Enabled": "False"}
    assert "No other compute host" in project.admin.get(f"{path}/migration").main
    assert len(project.harness.calls) <= API_CALLS_MAX
    assert project.admin.post(f"{path}/migration/abort", migration="9").values(ALERT)


def test_disruptive_server_actions_need_a_confirmation(project: Project) -> None:
    """Every tab also stays within the budget of API calls."""
    admin, path = project.admin, project.launch(name="web", disk_size="2").path
    page = admin.until(path, "Running")
    assert "2 GB volume , kept when the server is deleted" in page.main
    assert "Image linux" in page.main
    for tab in ("", "/log", "/history", "/resize", "/rebuild", "/security-groups", "/floating-ip"):
        assert admin.get(path + tab).status == 200
        assert len(project.harness.calls) <= API_CALLS_MAX, tab
    [group_url] = page.values("//dd/a[text()='default']/@href")
    fields = {**project.fields, "group": group_url.rpartition("/")[2]}
    actions = ("stop", "reboot", "hard-reboot", "resize", "revert-resize", "rebuild")
    for action in (*actions, "security-groups/remove"):
        assert admin.post(f"{path}/{action}", **fields).values("//input[@name='sure']"), action
        assert all(call.startswith("GET") for call in project.harness.calls), action
    deletion = admin.post("/console/servers/delete", server=path.rpartition("/")[2])
    assert "will be kept" in deletion.main
    rejected = admin.post(f"{path}/resize", flavor=project.flavors["tiny"], sure="yes")
    assert "must change flavor" in rejected.values(ALERT)[0]


def test_resources_can_be_renamed(project: Project) -> None:
    admin = project.admin
    volumes = admin.post("/console/volumes", name="old", size="1")
    [router] = project.get(f"{NETWORK}/routers")["routers"]
    for path in (
        *volumes.values("//a[text()='old']/@href"),
        admin.post("/console/security-groups", name="old").path,
        f"/console/network/{project.bare}",
        f"/console/router/{router['id']}",
    ):
        assert admin.post(f"{path}/rename", new_name="new").values("//h1/text()") == ["new"]
        rejected = admin.post(f"{path}/rename", new_name="n" * 256)
        assert rejected.values("//input[@name='new_name']/@value") == ["n" * 256]


def test_key_import_rejects_a_private_or_ambiguous_key(project: Project) -> None:
    path, private_key = "/console/key-pairs/import", "-----BEGIN OPENSSH PRIVATE KEY-----"
    for fields in ({}, {"public_key": PUBLIC_KEY, "public_key_file": PUBLIC_KEY}):
        assert project.admin.post(path, import_name="laptop", **fields).status == 400
    rejected = project.admin.post(path, import_name="laptop", public_key=private_key)
    assert (rejected.status, private_key in rejected.text) == (400, False)


def test_members_only_list_flavors(project: Project) -> None:
    member = ConsoleUser(project.harness, "demo", "demo")
    page = member.get("/console/flavors")
    assert "tiny 1 64 MB 1 GB Public large" in page.main
    assert page.values("//main//button[not(@data-copy)]") == []
    assert member.post("/console/flavors", name="x", vcpus="1", ram="1", disk="1").status == 400


def test_stack_update_confirms_every_rebuild(project: Project) -> None:
    """New user data can erase the boot disk, and a server's type can have any name."""
    admin = project.admin
    properties = {
        "image": "linux",
        "flavor": "tiny",
        "networks": [{"network": "own"}],
        "user_data": {"get_param": "script"},
        "user_data_update_policy": "REBUILD",
    }
    stack = {
        "stack_name": "rebuilt",
        "environment": {"resource_registry": {"My::Server": "OS::Nova::Server"}},
        "template": {
            "heat_template_version": "2018-08-31",
            "parameters": {"script": {"type": "string", "default": "one"}},
            "resources": {"app": {"type": "My::Server", "properties": properties}},
        },
    }
    owner = project.get(f"{NETWORK}/networks/{project.bare}")["network"]["project_id"]
    created = project.harness.call_api(admin, "POST", f"/orchestration/v1/{owner}/stacks", stack)
    path = f"/console/stack/{created.body['stack']['id']}"
    admin.until(path, "completed successfully")
    page = admin.post(f"{path}/update", **{"parameter.script": "two"})
    assert "app My::Server Rebuild user_data" in page.main
    assert page.values("//input[@name='confirmed']")


def test_available_volume_is_offered_behind_a_full_page(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = project.admin
    admin.until(admin.post("/console/volumes", name="spare", size="1").path, "spare")
    path = project.launch(name="busy", disk_size="1").path
    admin.until(path, "Running")
    monkeypatch.setattr(server_list, "ROWS_MAX", 1)
    assert "spare, 1 GB" in admin.get(path).values("//select[@name='volume']/option/text()")
