"""Browser tests of daily server tasks. No test waits for a guest's operating system."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.api_setup import PUBLIC_KEY, api_request
from tests.dashboard.browser import origin_of
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.dashboard.tasks.navigation import COMPUTE, LATEST, check_layout, open_tab, press
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
PREFIX = "launched"  # All servers of this module have names that start with this word.
SCRIPT = "#!/bin/sh\necho 'é <b> & %0A' > /tmp/greeting\n"


def list_servers(resources: CloudResources) -> list[dict[str, Any]]:
    """Return this module's servers."""
    return [server for server in resources.all("server") if server["name"].startswith(PREFIX)]


def user_data_of(resources: CloudResources, server_id: str) -> bytes:
    """Return the user data that the Compute API stores for a server."""
    body = api_request(resources.visitor, "GET", f"{COMPUTE}/servers/{server_id}", **LATEST)
    return base64.b64decode(body["server"]["OS-EXT-SRV-ATTR:user_data"])


@pytest.fixture
def cleanup(resources: CloudResources) -> Iterator[None]:
    yield
    for server in list_servers(resources):
        resources.api_request("DELETE", f"{COMPUTE}/servers/{server['id']}")
    wait_until(lambda: not list_servers(resources))


def fill_launch_form(page: Any, cloud: RunningCloud, resources: CloudResources, name: str) -> None:
    """Open the launch form, and select the smallest server on the default network."""
    page.goto(f"{origin_of(cloud)}/console/servers/new")
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("combobox", name="Image").select_option(label="guest")
    page.get_by_role("combobox", name="Flavor").select_option(resources.id_of("flavor", "tiny"))
    page.get_by_role("combobox", name="Network").select_option(label="private")


def test_key_pairs(
    page: Any, cloud: RunningCloud, resources: CloudResources, tmp_path: Path
) -> None:
    def public_keys() -> dict[str, str]:
        entries = resources.api_request("GET", f"{COMPUTE}/os-keypairs")["keypairs"]
        return {entry["keypair"]["name"]: entry["keypair"]["public_key"] for entry in entries}

    page.goto(f"{origin_of(cloud)}/console/key-pairs")
    (tmp_path / "id.pub").write_text(f"{PUBLIC_KEY}\n")
    page.get_by_label("Name of the imported key").fill("ada@laptop")
    page.get_by_label("Or a file").set_input_files(tmp_path / "id.pub")
    press(page, "Import")
    page.get_by_label("Name of the new key").fill("deploy")
    press(page, "Generate")
    check_layout(page, "key-pairs")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download private key").click()
    assert "PRIVATE KEY" in Path(download.value.path()).read_text()
    assert public_keys()["ada@laptop"] == PUBLIC_KEY
    page.get_by_label("Select deploy").check()
    press(page, "Delete…")
    assert "deploy" in public_keys()
    press(page, "Delete")
    assert "deploy" not in public_keys()


@pytest.mark.usefixtures("cleanup")
def test_launch_several_servers_from_volumes(
    page: Any, cloud: RunningCloud, resources: CloudResources, tmp_path: Path
) -> None:
    """The user data comes from a file, and the boot volumes are deleted with the servers."""
    (tmp_path / "script").write_bytes(script := f"{SCRIPT}printf 'a\r\n'".encode())
    fill_launch_form(page, cloud, resources, f"{PREFIX}-pool")
    page.get_by_label("Count").fill("2")
    page.get_by_text("boot from a volume").click()
    page.get_by_label("Disk size in GB").fill("2")
    page.get_by_label("Delete the boot volume").check()
    page.get_by_text("a script for the first boot").click()
    page.get_by_label("Or a file").set_input_files(tmp_path / "script")
    page.get_by_role("combobox", name="Key pair").select_option("*")
    press(page, "Create")
    page.get_by_role("link", name="Download private key").wait_for()
    resources.settle("server")
    servers = list_servers(resources)
    assert [server["status"] for server in servers] == ["ACTIVE", "ACTIVE"]
    assert {server["key_name"] for server in servers} == {f"{PREFIX}-pool"}
    assert user_data_of(resources, servers[0]["id"]) == script
    volume_ids = {server["os-extended-volumes:volumes_attached"][0]["id"] for server in servers}

    def volume_sizes() -> list[int]:
        return [volume["size"] for volume in resources.all("volume") if volume["id"] in volume_ids]

    assert volume_sizes() == [2, 2]
    page.get_by_role("link", name="Continue").click()
    for server in servers:
        page.get_by_label(f"Select {server['name']}").check()
    press(page, "Delete…")
    assert page.get_by_text("will be deleted too").count() == 2
    press(page, "Delete")
    wait_until(lambda: not volume_sizes())
    assert volume_sizes() == []


@pytest.mark.usefixtures("cleanup")
def test_launch_and_change_a_server(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    """Covers user data, security groups, consoles, rename, resize, rebuild and a new flavor."""

    def settled_server() -> dict[str, Any]:
        resources.settle("server")
        # The page reloads itself during an operation, which would interrupt the test's reload.
        page.locator("html:not(:has(meta[name=again])) #main").wait_for()
        page.wait_for_load_state()
        page.reload()
        [server] = list_servers(resources)
        return server

    page.goto(f"{origin_of(cloud)}/console/flavors")
    page.get_by_label("Name", exact=True).fill("tiny-plus")
    page.get_by_label("Memory in MB").fill("320")
    page.get_by_label("Disk in GB").fill("2")
    press(page, "Create flavor")
    check_layout(page, "flavors")
    resources.create("guard", "security_group", name="web-servers")
    fill_launch_form(page, cloud, resources, PREFIX)
    page.get_by_label("default", exact=True).uncheck()
    page.get_by_label("web-servers").check()
    page.get_by_role("combobox", name="Key pair").select_option("")
    page.get_by_text("boot from a volume").click()
    page.get_by_text("a script for the first boot").click()
    page.get_by_label("Script or cloud-config").fill(SCRIPT)
    check_layout(page, "launch")
    press(page, "Create")
    server = settled_server()
    assert user_data_of(resources, server["id"]) == SCRIPT.encode()
    assert server["security_groups"] == [{"name": "web-servers"}]

    page.get_by_role("link", name="Associate floating IP").click()
    check_layout(page, "floating-ip")
    press(page, "Associate")
    page.get_by_label("New name").fill(f"{PREFIX}-web")
    press(page, "Rename")
    check_layout(page, "server")
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="Console", exact=True).click()
    opened.value.get_by_text(f"{PREFIX}-web").wait_for()
    opened.value.get_by_role("link", name="Back").click()
    opened.value.wait_for_url(page.url)
    opened.value.close()
    open_tab(page, "Security groups")
    page.get_by_label("Security group to add").select_option(label="default")
    press(page, "Add security group")
    check_layout(page, "security-groups")
    press(page, "Remove web-servers", "Remove")
    server = settled_server()
    assert (server["name"], server["security_groups"]) == (f"{PREFIX}-web", [{"name": "default"}])
    assert [entry["OS-EXT-IPS:type"] for entry in server["addresses"]["private"]] == [
        "fixed",
        "floating",
    ]
    open_tab(page, "Log")
    check_layout(page, "log")
    press(page, "Stop…", "Stop")
    assert settled_server()["status"] == "SHUTOFF"

    for buttons, flavor in (
        (("Revert resize…", "Revert resize"), "tiny"),
        (("Confirm resize",), "tiny-plus"),
    ):
        open_tab(page, "Resize")
        page.get_by_label("New flavor").select_option(resources.id_of("flavor", "tiny-plus"))
        check_layout(page, "resize")
        press(page, "Resize…", "Resize")
        assert settled_server()["status"] == "VERIFY_RESIZE"
        check_layout(page, "resized")
        press(page, *buttons)
        server = settled_server()
        assert server["flavor"]["id"] == resources.id_of("flavor", flavor)
    image = resources.create("image", "", name="blank", disk_format="raw", container_format="bare")
    resources.api_request("PUT", f"/image/v2/images/{image}/file", bytes(4096))
    open_tab(page, "Rebuild")
    page.get_by_role("combobox", name="Image").select_option(image)
    check_layout(page, "rebuild")
    press(page, "Rebuild…", "Rebuild")
    assert settled_server()["image"]["id"] == image
    resources.api_request("DELETE", f"/image/v2/images/{image}")
    open_tab(page, "History")
    check_layout(page, "history")
    actions = page.locator("tbody td:first-child").all_inner_texts()
    assert actions == [
        "Rebuild", "Confirm resize", "Resize", "Revert resize", "Resize", "Stop", "Create",
    ]  # fmt: skip
    page.goto(f"{origin_of(cloud)}/console/flavors")
    page.get_by_label("Select tiny-plus").check()
    press(page, "Delete…", "Delete")
    assert "tiny-plus" not in [flavor["name"] for flavor in resources.all("flavor")]
