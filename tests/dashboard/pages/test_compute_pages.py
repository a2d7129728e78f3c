"""Tests of the server, volume and network pages, in a cloud without real guests."""

from __future__ import annotations

import pytest

from ringstack.dashboard.pages.compute.server_consoles import CONTROL_SEQUENCES
from ringstack.dashboard.pages.compute.server_detail import disks_of
from ringstack.dashboard.pages.compute.servers import addresses_of, state_of
from ringstack.dashboard.pages.network.networks import free_cidr
from tests.dashboard.api_setup import PUBLIC_KEY
from tests.dashboard.console_client import ConsoleClient, LoadedPage
from tests.dashboard.page_checks import wait_for_text
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser


@pytest.mark.slow
def test_volume_and_snapshot_lifecycle(admin: ConsoleClient) -> None:
    """Covers create, list, restore from snapshot and delete, and the display of errors."""
    assert "No volumes" in admin.get("/console/volumes").main
    rejected = admin.post("/console/volumes", name="none", size="0")
    assert rejected.status == 400
    assert rejected.values("//p[@role='alert']")
    admin.post("/console/volumes", name="<b>data</b>", size="1")
    page = wait_for_text(lambda: admin.get("/console/volumes"), "available")
    [volume] = page.values("//input[@name='volume']/@value")
    admin.post(f"/console/volume/{volume}/snapshot", name="before")
    page = wait_for_text(lambda: admin.get("/console/volumes"), "UTC Create volume")
    [snapshot] = page.values("//input[@name='snapshot']/@value")
    admin.post("/console/volumes", snapshot=snapshot)
    wait_for_text(lambda: admin.get("/console/volumes"), "before available 1 GB")
    confirmation = admin.post("/console/volumes/delete", kind="snapshot", snapshot=[snapshot])
    assert "Delete this snapshot permanently? before" in confirmation.main
    admin.post("/console/volumes/delete", kind="snapshot", snapshot=[snapshot], sure="yes")
    volume_ids = admin.get("/console/volumes").values("//input[@name='volume']/@value")
    assert len(volume_ids) == 2

    def delete() -> LoadedPage:
        admin.post("/console/volumes/delete", kind="volume", volume=volume_ids, sure="yes")
        return admin.get("/console/volumes")

    wait_for_text(delete, "No volumes")


def test_server_without_valid_host_shows_error(private_harness: ConsoleHarness) -> None:
    """The form reports missing prerequisites, and the page shows the service's error."""
    private_harness.add_host()
    admin = ConsoleUser(private_harness)
    assert "is missing" in admin.get("/console/servers/new").main
    admin.post("/console/networks", name="own", range="10.0.7.0/24", way="")
    page = admin.get("/console/networks")
    assert "own 10.0.7.0/24 Private" in page.main
    rejected = admin.post("/console/networks", name="broken", range="nonsense", way="")
    assert rejected.status == 400
    assert "broken" not in admin.get("/console/networks").main
    flavor = {"name": "small", "ram": 64, "vcpus": 1, "disk": 1}
    private_harness.call_api(admin, "POST", "/compute/v2.1/flavors", {"flavor": flavor})
    image = {"name": "empty", "disk_format": "raw", "container_format": "bare"}
    image_id = private_harness.call_api(admin, "POST", "/image/v2/images", image).body["id"]
    admin.put(f"/console/image/{image_id}/file", bytes(512))
    form = admin.get("/console/servers/new")
    fields = {
        name: form.values(f"//select[@name='{name}']/option/@value")[0]
        for name in ("image", "flavor", "network")
    }
    refused = admin.post("/console/servers", name="web", public_key="no key", **fields)
    assert (refused.status, refused.values("//input[@name='name']/@value")) == (400, ["web"])
    unknown_flavor = {**fields, "flavor": "none", "public_key": PUBLIC_KEY}
    for _ in range(2):  # The key from the first attempt must not cause a conflict.
        again = admin.post("/console/servers", name="web", **unknown_flavor)
        assert "already exists" not in again.values("//p[@role='alert']/text()")[0]
    assert "No key pairs yet" in admin.get("/console/key-pairs").main
    created = admin.post("/console/servers", name="web", **fields)
    assert created.path.startswith("/console/server/")
    failed_page = admin.until(created.path, "The server failed to start")
    assert "No valid host" in failed_page.main
    assert "Delete it to free 1 vCPU, 64 MB of memory" in failed_page.main
    assert "Create No valid host" in admin.get(f"{created.path}/history").main
    serial = admin.get(f"{created.path}/serial")
    assert "The serial console requires a running server. Current state: failed." in serial.main
    assert serial.values("//@data-line") == []
    server = created.path.rpartition("/")[2]
    assert "Delete this server" in admin.post("/console/servers/delete", server=[server]).main
    admin.post("/console/servers/delete", server=[server], sure="yes")
    admin.until("/console/servers", "No servers")
    [network] = admin.get("/console/networks").values("//input[@name='network']/@value")
    admin.post("/console/networks/delete", network=[network], sure="yes")
    assert "own" not in admin.get("/console/networks").main


def test_free_range_avoids_used_cidrs() -> None:
    assert free_cidr([]) == "10.0.0.0/24"
    assert free_cidr(["10.0.0.0/23", "192.168.0.0/16", "fd00::/64"]) == "10.0.2.0/24"
    assert free_cidr(["10.0.0.0/8"]) == ""


def test_task_state_takes_precedence_over_status() -> None:
    assert state_of({"status": "ACTIVE", "OS-EXT-STS:task_state": "powering-off"}).is_transient
    assert state_of({"status": "SHUTOFF"}).label == "Stopped"
    assert state_of({"status": "SHELVED_OFFLOADED"}).label == "Shelved offloaded"


def test_server_disks_are_listed_by_name() -> None:
    """Only its own volumes appear. A volume missing from the list is shown by ID."""
    volumes = [
        {
            "id": "a",
            "name": "data",
            "status": "in-use",
            "attachments": [{"server_id": "s", "device": "/dev/vdb"}],
        },
        {
            "id": "b",
            "name": "other",
            "status": "in-use",
            "attachments": [{"server_id": "t", "device": "/dev/vdb"}],
        },
    ]
    server = {"id": "s", "os-extended-volumes:volumes_attached": [{"id": "a"}, {"id": "c"}]}
    assert disks_of(server, volumes) == [("a", "data", "/dev/vdb", ""), ("c", "c", "", "")]
    assert disks_of(server, volumes, "a")[0].change == "detaching"
    volumes.append({"id": "c", "name": "new", "status": "reserved", "attachments": []})
    assert disks_of(server, volumes)[1] == ("c", "new", "", "attaching")


def test_console_log_strips_terminal_control_codes() -> None:
    words = "\x1b[1;31mbad\x1b[0m\r\n\x1b]0;title\x07/ # \x1b[6n\tend\x1b(B\x1b"
    assert CONTROL_SEQUENCES.sub("", words) == "bad\n/ # \tend"


def test_floating_ips_are_listed_first() -> None:
    ports = [
        {"addr": "10.0.0.2", "OS-EXT-IPS:type": "fixed"},
        {"addr": "192.0.2.7", "OS-EXT-IPS:type": "floating"},
    ]
    assert addresses_of({"addresses": {"own": ports}}) == [
        ("192.0.2.7", "floating IP"),
        ("10.0.0.2", "own"),
    ]
