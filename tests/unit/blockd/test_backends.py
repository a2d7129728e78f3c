"""Tests of the admin APIs for services, hosts, pools, capabilities and filters."""

from __future__ import annotations

from tests.support.services.block_harness import PROJECTS, BlockStorageHarness


def test_services_can_be_listed_disabled_and_enabled(harness: BlockStorageHarness) -> None:
    """An unknown service gives 404, and a body without a host gives 400."""
    rows = harness.admin("GET", "/os-services").body["services"]
    assert {row["binary"] for row in rows} == {"cinder-volume", "cinder-scheduler", "cinder-backup"}
    service = {"host": "node1@ringstack", "binary": "cinder-volume"}
    with_reason = {**service, "disabled_reason": "repairs"}
    assert harness.admin("PUT", "/os-services/disable-log-reason", with_reason).status == 200
    row = harness.admin("GET", "/os-services?binary=cinder-volume").body["services"][0]
    assert (row["status"], row["disabled_reason"]) == ("disabled", "repairs")
    assert harness.admin("PUT", "/os-services/enable", service).body["status"] == "enabled"
    assert (
        harness.admin("PUT", "/os-services/disable", {"host": "moon", "binary": "x"}).status == 404
    )
    assert harness.admin("PUT", "/os-services/disable", {}).status == 400
    assert harness.admin("PUT", "/os-services/freeze", {"host": "moon"}).status == 400
    assert harness.admin("PUT", "/os-services/failover_host", service).status == 501
    assert harness.call("GET", "/os-services").status == 403


def test_disabled_service_rejects_new_volumes_and_backups(harness: BlockStorageHarness) -> None:
    """New volumes end in error with a message, while existing volumes remain usable."""
    volume = harness.create("volume", size=1)["id"]
    host = {"host": "node1@ringstack"}
    for off, on, body in (
        ("disable", "enable", {**host, "binary": "cinder-volume"}),
        ("freeze", "thaw", host),
    ):
        assert harness.admin("PUT", f"/os-services/{off}", body).status == 200
        row = harness.admin("GET", "/os-services?binary=cinder-volume").body["services"][0]
        assert row["status"] == "disabled"
        unscheduled = harness.create("volume", size=1)["id"]
        assert harness.status("volume", unscheduled) == "error"
        assert "disabled" in str(harness.call("GET", "/messages").body["messages"])
        harness.create("snapshot", volume_id=volume)
        assert harness.admin("PUT", f"/os-services/{on}", body).status == 200
        assert harness.status("volume", harness.create("volume", size=1)["id"]) == "available"
    backups = {"host": "node1", "binary": "cinder-backup"}
    harness.admin("PUT", "/os-services/disable", backups)
    backup_request = {"backup": {"volume_id": volume}}
    assert harness.call("POST", "/backups", backup_request).status == 503
    harness.admin("PUT", "/os-services/enable", backups)
    assert harness.call("POST", "/backups", backup_request).status == 202


def test_host_reports_usage_per_project(harness: BlockStorageHarness) -> None:
    """The total is listed first."""
    harness.create("volume", size=3)
    rows = harness.admin("GET", "/os-hosts/node1@ringstack").body["host"]
    assert [row["resource"]["project"] for row in rows] == ["(total)", PROJECTS["demo"]]
    assert rows[1]["resource"]["total_volume_gb"] == "3"
    assert harness.admin("GET", "/os-hosts/moon").status == 404


def test_pools_capabilities_and_zones(harness: BlockStorageHarness) -> None:
    pools = harness.admin("GET", "/scheduler-stats/get_pools?detail=true").body["pools"]
    assert [pool["name"] for pool in pools] == ["node1@ringstack#ringstack"]
    assert pools[0]["capabilities"]["storage_protocol"] == "nbd"
    capabilities = harness.admin("GET", "/capabilities/node1@ringstack").body
    assert capabilities["volume_backend_name"] == "ringstack"
    zones = harness.call("GET", "/os-availability-zone").body["availabilityZoneInfo"]
    assert zones == [{"zoneName": "nova", "zoneState": {"available": True}}]
    assert harness.admin("GET", "/clusters").body == {"clusters": []}
    assert harness.call("GET", "/resource_filters?resource=backup").body["resource_filters"] == [
        {"resource": "backup", "filters": ["name", "status", "volume_id"]}
    ]
