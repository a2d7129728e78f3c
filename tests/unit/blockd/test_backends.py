"""Tests of the admin APIs for services, hosts, pools, capabilities and filters."""

from __future__ import annotations

from tests.support.block_harness import PROJECTS, BlockStorageHarness


def test_services_can_be_listed_disabled_and_enabled(site: BlockStorageHarness) -> None:
    """An unknown service gives 404, and a body without a host gives 400."""
    rows = site.admin("GET", "/os-services").body["services"]
    assert {row["binary"] for row in rows} == {"cinder-volume", "cinder-scheduler", "cinder-backup"}
    service = {"host": "node1@ringstack", "binary": "cinder-volume"}
    with_reason = {**service, "disabled_reason": "repairs"}
    assert site.admin("PUT", "/os-services/disable-log-reason", with_reason).status == 200
    row = site.admin("GET", "/os-services?binary=cinder-volume").body["services"][0]
    assert (row["status"], row["disabled_reason"]) == ("disabled", "repairs")
    assert site.admin("PUT", "/os-services/enable", service).body["status"] == "enabled"
    assert site.admin("PUT", "/os-services/disable", {"host": "moon", "binary": "x"}).status == 404
    assert site.admin("PUT", "/os-services/disable", {}).status == 400
    assert site.admin("PUT", "/os-services/freeze", {"host": "moon"}).status == 400
    assert site.admin("PUT", "/os-services/failover_host", service).status == 501
    assert site.call("GET", "/os-services").status == 403


def test_disabled_service_rejects_new_volumes_and_backups(site: BlockStorageHarness) -> None:
    """New volumes end in error with a message, while existing volumes remain usable."""
    volume = site.make("volume", size=1)["id"]
    host = {"host": "node1@ringstack"}
    for off, on, body in (
        ("disable", "enable", {**host, "binary": "cinder-volume"}),
        ("freeze", "thaw", host),
    ):
        assert site.admin("PUT", f"/os-services/{off}", body).status == 200
        row = site.admin("GET", "/os-services?binary=cinder-volume").body["services"][0]
        assert row["status"] == "disabled"
        unscheduled = site.make("volume", size=1)["id"]
        assert site.status("volume", unscheduled) == "error"
        assert "disabled" in str(site.call("GET", "/messages").body["messages"])
        site.make("snapshot", volume_id=volume)
        assert site.admin("PUT", f"/os-services/{on}", body).status == 200
        assert site.status("volume", site.make("volume", size=1)["id"]) == "available"
    backups = {"host": "node1", "binary": "cinder-backup"}
    site.admin("PUT", "/os-services/disable", backups)
    backup_request = {"backup": {"volume_id": volume}}
    assert site.call("POST", "/backups", backup_request).status == 503
    site.admin("PUT", "/os-services/enable", backups)
    assert site.call("POST", "/backups", backup_request).status == 202


def test_host_reports_usage_per_project(site: BlockStorageHarness) -> None:
    """The total is listed first."""
    site.make("volume", size=3)
    rows = site.admin("GET", "/os-hosts/node1@ringstack").body["host"]
    assert [row["resource"]["project"] for row in rows] == ["(total)", PROJECTS["demo"]]
    assert rows[1]["resource"]["total_volume_gb"] == "3"
    assert site.admin("GET", "/os-hosts/moon").status == 404


def test_pools_capabilities_and_zones(site: BlockStorageHarness) -> None:
    pools = site.admin("GET", "/scheduler-stats/get_pools?detail=true").body["pools"]
    assert [pool["name"] for pool in pools] == ["node1@ringstack#ringstack"]
    assert pools[0]["capabilities"]["storage_protocol"] == "nbd"
    capabilities = site.admin("GET", "/capabilities/node1@ringstack").body
    assert capabilities["volume_backend_name"] == "ringstack"
    zones = site.call("GET", "/os-availability-zone").body["availabilityZoneInfo"]
    assert zones == [{"zoneName": "nova", "zoneState": {"available": True}}]
    assert site.admin("GET", "/clusters").body == {"clusters": []}
    assert site.call("GET", "/resource_filters?resource=backup").body["resource_filters"] == [
        {"resource": "backup", "filters": ["name", "status", "volume_id"]}
    ]
