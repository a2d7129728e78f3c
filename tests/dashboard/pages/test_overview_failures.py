"""The overview reports every kind of failure, and its headline agrees with its list."""

from __future__ import annotations

import json

import pytest
import sqlalchemy as sa

from blockd.db import volumes
from ringstack.apid.services import SERVICES
from ringstack.dashboard.pages.listings import Resource
from ringstack.dashboard.pages.messaging.client import call_sns
from ringstack.dashboard.pages.resource_types import SOURCES, SOURCES_BY_SERVICE
from tests.dashboard.api_setup import api_context
from tests.dashboard.console_client import ConsoleClient
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

# The APIs that need no resource type in the console, each with the reason.
WITHOUT_OWN_RESOURCES = {
    "cloudformation": "Its stacks are those of the orchestration service.",
    "ec2": "Its resources are those of the compute, network and block storage services.",
    **dict.fromkeys(("iam", "sts"), "Its users are those of the identity service."),
    **dict.fromkeys(("metric", "metering", "metric-storage", "placement"), "It has only figures."),
    **dict.fromkeys(("managed-guests", "baremetal-boot"), "Only agents call it."),
    "operate": "The overview shows its health report.",
}
FAILING_TEMPLATE = {
    "heat_template_version": "2018-08-31",
    "resources": {"step": {"type": "OS::Heat::TestResource", "properties": {"fail": True}}},
}


def test_failures_appear_in_the_list_and_the_headline(private_harness: ConsoleHarness) -> None:
    member = ConsoleUser(private_harness, "demo", "demo")
    assert member.get("/console/overview").values("//h1/text()")[0].startswith("No issues found")

    member.post("/console/stacks", name="app", template=json.dumps(FAILING_TEMPLATE))
    page = member.until("/console/overview", "Stack app has failed")
    assert page.values("//h1/text()") == ["1 item needs attention"]

    rule = {"event_type": "compute.instance.*"}
    alarm = {"name": "busy", "type": "event", "event_rule": rule, "state": "alarm"}
    assert private_harness.call_api(member, "POST", "/alarming/v2/alarms", alarm).status == 201
    member.post("/console/volumes", name="data", size="1")
    member.until("/console/volumes", "data available")

    async def fail_volume() -> None:
        async with private_harness.database.write() as db:
            await db.execute(sa.update(volumes.TABLE).values(status="error_extending"))

    private_harness.run(fail_volume())
    create_unschedulable_server(private_harness, member)

    page = member.until("/console/overview", "Server web has failed")
    assert page.values("//ul[@class='todo']//b/text()") == [
        "Server web has failed",
        "Volume data has failed",
        "Stack app has failed",
        "Alarm busy is firing",
    ]
    assert page.values("//h1/text()") == ["4 items need attention"]
    assert all(
        member.get(link).status == 200 for link in page.values("//ul[@class='todo']//a/@href")
    )


def create_unschedulable_server(harness: ConsoleHarness, member: ConsoleUser) -> None:
    """Create a server in a cloud without hosts."""
    flavor = {"name": "small", "ram": 64, "vcpus": 1, "disk": 1}
    flavor_id = harness.call_api(
        ConsoleUser(harness), "POST", "/compute/v2.1/flavors", {"flavor": flavor}
    ).body["flavor"]["id"]
    image = {"name": "disk", "disk_format": "raw", "container_format": "bare"}
    image_id = harness.call_api(member, "POST", "/image/v2/images", image).body["id"]
    assert member.put(f"/console/image/{image_id}/file", bytes(4096)).status < 300
    server = {"name": "web", "flavorRef": flavor_id, "imageRef": image_id}
    assert (
        harness.call_api(member, "POST", "/compute/v2.1/servers", {"server": server}).status == 202
    )


def test_every_service_has_resource_types() -> None:
    """A new service fails this test until the search and the overview cover its resources."""
    apis = [api for entry in SERVICES for api in entry.load().apis]
    catalog = {api.service_type for api in apis} | {"object-store"}
    assert catalog - set(SOURCES_BY_SERVICE) == set(WITHOUT_OWN_RESOURCES)
    assert set(SOURCES_BY_SERVICE) <= catalog


def test_failed_load_balancer_is_reported(private_harness: ConsoleHarness) -> None:
    member = ConsoleUser(private_harness, "demo", "demo")
    member.post("/console/networks", name="net", range="10.0.0.0/24", way="")
    [subnet] = private_harness.call_api(member, "GET", "/network/v2.0/subnets").body["subnets"]
    member.post(
        "/console/load-balancers", name="shop", subnet=subnet["id"], protocol="HTTP", check="HTTP"
    )
    page = member.until("/console/overview", "Load balancer shop has failed")
    assert page.values("//h1/text()") == ["1 item needs attention"]


def test_search_finds_queues_and_topics(private_harness: ConsoleHarness) -> None:
    member = ConsoleUser(private_harness, "demo", "demo")
    member.post("/console/queues", name="orders")
    private_harness.run(
        call_sns(api_context(private_harness, member), "CreateTopic", {"Name": "new-orders"})
    )
    page = member.get("/console/search?q=order")
    assert page.values("//main//td/a/@href") == ["/console/queue/orders", "/console/topics"]
    assert "incomplete" not in page.main


@pytest.mark.parametrize(
    ("kind", "healthy", "change"),
    [
        ("snapshots", {"status": "available"}, {"status": "error_deleting"}),
        ("backups", {"status": "creating"}, {"status": "error"}),
        ("images", {"status": "queued"}, {"os_glance_failed_import": "store"}),
        (
            "load-balancers",
            {"provisioning_status": "ACTIVE", "operating_status": "ONLINE"},
            {"operating_status": "DEGRADED"},
        ),
        ("databases", {"status": "BUILD", "operating_status": "UNKNOWN"}, {"status": "ACTIVE"}),
        ("databases", {"status": "ACTIVE", "operating_status": "HEALTHY"}, {"status": "ERROR"}),
        ("database-backups", {"status": "COMPLETED"}, {"status": "FAILED"}),
        ("spark-jobs", {"state": "FAILED", "is_latest": False}, {"is_latest": True}),
        (
            "machines",
            {"provision_state": "active", "fault": None, "last_error": None},
            {"provision_state": "clean failed"},
        ),
    ],
)
def test_failed_states(kind: str, healthy: Resource, change: Resource) -> None:
    diagnosis = SOURCES[kind].diagnosis
    assert diagnosis is not None
    assert diagnosis.problem_of(healthy) is None
    assert diagnosis.problem_of(healthy | change)


@pytest.mark.slow
def test_administrator_sees_the_missing_backup(admin: ConsoleClient) -> None:
    page = admin.get("/console/overview")
    assert "no copy exists outside the cloud" in page.main
    assert "Some data is unavailable" not in page.main
    assert "/console/cloud-backups" in page.values("//ul[@class='todo']//a/@href")
