"""An administrator's tasks in a browser: usage by project, activity and cloud backups."""

from __future__ import annotations

import csv
import json
from typing import Any

import pytest

from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


def open_from_menu(page: Any, name: str) -> None:
    page.get_by_label("Main navigation").get_by_role("link", name=name, exact=True).click()


def test_find_the_project_that_uses_the_most_space(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    resources.create("project", "project", name="zz-idle")
    resources.create("volume", "volume", name="usage-data", size=3)
    resources.s3.create_bucket(Bucket="usage-objects")
    resources.s3.put_object(Bucket="usage-objects", Key="a", Body=bytes(50_000))
    open_from_menu(page, "Usage by project")
    projects = resources.api_request("GET", "/metric/v1/usage/current")["projects"]
    [usage] = (entry for entry in projects if entry["project_id"] == resources.own)
    assert (usage["volume_gib"] >= 3, usage["object_bytes"] >= 50_000) == (True, True)
    first_link = page.locator("tbody").get_by_role("link").first
    assert first_link.inner_text() == projects[0]["project_name"]
    for _ in range(2):
        with page.expect_navigation():
            page.get_by_role("link", name="Project", exact=True).click()
    assert first_link.inner_text() == "zz-idle"
    rows = csv.DictReader(cloud.command("usage", "--current", "--csv").splitlines())
    assert {row["project_id"]: int(row["object_bytes"]) for row in rows}[resources.own] >= 50_000


def test_find_the_user_that_deleted_a_volume(page: Any, resources: CloudResources) -> None:
    volume = resources.create("volume", "volume", name="ledger", size=1)
    resources.api_request("DELETE", f"/volume/v3/volumes/{volume}")
    wait_until(lambda: volume not in {entry["id"] for entry in resources.all("volume")})
    open_from_menu(page, "Activity")
    filters = page.get_by_role("form", name="Filters")
    filters.get_by_label("User").fill("admin")
    filters.get_by_label("Result").select_option("Succeeded")
    with page.expect_navigation():
        filters.get_by_role("button", name="Filter").click()
    row = page.get_by_role("row").filter(has_text="Deleted volume ledger")
    events = resources.api_request("GET", "/operate/v1/activity")["events"]
    [event] = (event for event in events if event["summary"] == "Deleted volume ledger")
    assert row.get_by_role("link").inner_text() == event["request_id"]
    filters.get_by_label("Result").select_option("Denied")
    with page.expect_navigation():
        filters.get_by_role("button", name="Filter").click()
    assert row.count() == 0


def test_check_the_age_of_the_cloud_backups(page: Any, cloud: RunningCloud) -> None:
    cloud.command("backup", "create")
    open_from_menu(page, "Cloud backups")
    page.get_by_role("heading", name="The last cloud backup is").wait_for()
    archives = json.loads(cloud.command("backup", "list", "--json"))
    text = page.get_by_role("main").text_content()
    assert archives[0]["name"] in text
    assert "No copy exists outside the cloud" in text
    assert "AGE-SECRET-KEY" not in page.content()
