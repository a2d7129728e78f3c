"""The overview reports every kind of failure, and its headline agrees with its list."""

from __future__ import annotations

import json

import sqlalchemy as sa

from blockd.db import volumes
from tests.support.console_harness import ConsoleHarness, ConsoleUser

FAILING_TEMPLATE = {
    "heat_template_version": "2018-08-31",
    "resources": {"step": {"type": "OS::Heat::TestResource", "properties": {"fail": True}}},
}


def test_failures_appear_in_the_list_and_the_headline(own_site: ConsoleHarness) -> None:
    member = ConsoleUser(own_site, "demo", "demo")
    assert member.get("/console/overview").values("//h1/text()")[0].startswith("No issues found")

    member.post("/console/stacks", name="app", template=json.dumps(FAILING_TEMPLATE))
    page = member.until("/console/overview", "Stack app has failed")
    assert page.values("//h1/text()") == ["1 item needs attention"]

    rule = {"event_type": "compute.instance.*"}
    alarm = {"name": "busy", "type": "event", "event_rule": rule, "state": "alarm"}
    assert own_site.call_api(member, "POST", "/alarming/v2/alarms", alarm).status == 201
    member.post("/console/volumes", name="data", size="1")
    member.until("/console/volumes", "data available")

    async def fail_volume() -> None:
        async with own_site.database.write() as db:
            await db.execute(sa.update(volumes.TABLE).values(status="error_extending"))

    own_site.run(fail_volume())
    create_unschedulable_server(own_site, member)

    page = member.until("/console/overview", "Server web has failed")
    assert page.values("//ul[@class='todo']//b/text()") == [
        "Alarm busy is firing",
        "Server web has failed",
        "Volume data has failed",
        "Stack app has failed",
    ]
    assert page.values("//h1/text()") == ["4 items need attention"]
    assert all(
        member.get(link).status == 200 for link in page.values("//ul[@class='todo']//a/@href")
    )


def create_unschedulable_server(site: ConsoleHarness, member: ConsoleUser) -> None:
    """Create a server in a cloud without hosts."""
    flavor = {"name": "small", "ram": 64, "vcpus": 1, "disk": 1}
    flavor_id = site.call_api(
        ConsoleUser(site), "POST", "/compute/v2.1/flavors", {"flavor": flavor}
    ).body["flavor"]["id"]
    image = {"name": "disk", "disk_format": "raw", "container_format": "bare"}
    image_id = site.call_api(member, "POST", "/image/v2/images", image).body["id"]
    assert member.put(f"/console/image/{image_id}/file", bytes(4096)).status < 300
    server = {"name": "web", "flavorRef": flavor_id, "imageRef": image_id}
    assert site.call_api(member, "POST", "/compute/v2.1/servers", {"server": server}).status == 202
