"""Browser tests of alarms on a volume and a bucket, which the cloud really measures."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.browser import origin_of
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
NAME = "watched"


@pytest.fixture(autouse=True)
def _frequent_measurements(cloud: RunningCloud) -> Iterator[None]:
    path = cloud.data / "policy" / "metering.yaml"
    path.parent.mkdir(exist_ok=True)
    path.write_text("levels: {interval: 10 s}")
    yield
    path.unlink()


def wait_for_measurement(resources: CloudResources, name: str, metric: str) -> None:
    def is_measured() -> bool:
        search = {"=": {"original_resource_id": name}}
        return any(
            metric in resource["metrics"]
            and resources.api_request(
                "GET", f"/metric/v1/metric/{resource['metrics'][metric]}/measures"
            )
            for resource in resources.api_request(
                "POST", "/metric/v1/search/resource/generic", search
            )
        )

    wait_until(is_measured)


def wait_for_state(resources: CloudResources, page: Any, state: str) -> dict[str, Any]:
    """Return the alarm of the current page after it has reached a state, and reload the page."""
    page.wait_for_url("**/console/alarm/*")
    path = f"/alarming/v2/alarms/{page.url.rpartition('/')[2]}"
    wait_until(lambda: resources.api_request("GET", path)["state"] == state)
    alarm: dict[str, Any] = resources.api_request("GET", path)
    assert alarm["state"] == state, alarm
    page.reload()
    return alarm


def assert_accessible(page: Any) -> None:
    axe = importlib.import_module("axe_playwright_python.sync_playwright").Axe()
    assert axe.run(page).response["violations"] == []


def test_volume_alarm_fires_and_is_edited_and_disabled(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    volume = resources.create("volume", "volume", name=NAME, size=2)
    wait_for_measurement(resources, volume, "volume.size")
    page.goto(f"{origin_of(cloud)}/console/volume/{volume}/measurements")
    page.get_by_role("link", name="Create alarm").click()
    page.get_by_label("Name", exact=True).fill("large volume")
    page.get_by_role("textbox", name="Threshold").fill("1")
    page.get_by_role("button", name="Create alarm").click()
    wait_for_state(resources, page, "alarm")
    assert "the size of watched is above 1 GB for 5 minutes" in page.locator("main").inner_text()
    legend = page.get_by_role("table", name="Summary of Size").inner_text()
    assert " ".join(legend.split()).endswith("watched 2 GB 2 GB 2 GB Threshold 1 GB")
    assert_accessible(page)

    page.get_by_role("link", name="Edit").click()
    page.get_by_role("textbox", name="Threshold").fill("3")
    page.get_by_label("Webhook URL").fill("https://hooks.invalid/a")
    assert_accessible(page)
    page.get_by_role("button", name="Save").click()
    assert wait_for_state(resources, page, "ok")["alarm_actions"] == ["https://hooks.invalid/a"]
    for button, is_enabled in (("Disable", False), ("Enable", True)):
        with page.expect_navigation():
            page.get_by_role("button", name=button).click()
        assert wait_for_state(resources, page, "ok")["enabled"] is is_enabled


def test_bucket_alarm_fires(page: Any, cloud: RunningCloud, resources: CloudResources) -> None:
    resources.s3.create_bucket(Bucket=NAME)
    resources.s3.put_object(Bucket=NAME, Key="a", Body=b"a")
    wait_for_measurement(resources, f"{resources.own}_{NAME}", "storage.containers.objects")
    page.goto(f"{origin_of(cloud)}/console/bucket/{NAME}/measurements")
    page.get_by_role("link", name="Create alarm").click()
    page.get_by_label("Name", exact=True).fill("bucket in use")
    page.get_by_role("combobox", name="Metric").select_option(label="Objects (count)")
    page.get_by_role("textbox", name="Threshold").fill("0")
    page.get_by_role("button", name="Create alarm").click()
    alarm = wait_for_state(resources, page, "alarm")
    assert "the object count of watched is above 0" in page.locator("main").inner_text()
    resources.api_request("DELETE", f"/alarming/v2/alarms/{alarm['alarm_id']}")
