"""An administrator finds failed requests in the overview's charts."""

from __future__ import annotations

import datetime as dt
import re
import time
from typing import Any
from urllib.parse import urlencode

import pytest
from botocore.exceptions import ClientError

from tests.dashboard import browser
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
REJECTED = 'sum(ringstack_request_seconds_count{api="s3",method="DELETE",status="4xx"})'
ERROR_COUNT = 120
INDIA = dt.timezone(dt.timedelta(hours=5, minutes=30))


def test_failed_requests_appear_on_hover_focus_and_touch(
    page: Any, chromium: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    def stored_errors() -> float:
        path = f"/prometheus/api/v1/query?{urlencode({'query': REJECTED})}"
        results = resources.api_request("GET", path)["data"]["result"]
        return sum(float(result["value"][1]) for result in results)

    for _ in range(ERROR_COUNT):
        with pytest.raises(ClientError, match="NoSuchBucket"):
            resources.s3.delete_bucket(Bucket="charts-absent")
    wait_until(lambda: stored_errors() >= ERROR_COUNT)
    page.reload()
    for title in ("Request rate", "Latency", "Used capacity"):
        page.get_by_role("slider", name=title).wait_for()
    errors = page.get_by_role("slider", name="Errors")
    tooltip = errors.locator(".tooltip")
    assert not tooltip.is_visible()
    errors.hover()
    assert "Server (5xx)" in tooltip.inner_text()

    page.mouse.move(0, 0)
    errors.focus()
    page.keyboard.press("Home")
    rates = []
    for _ in range(int(errors.get_attribute("aria-valuemax")) + 1):
        [rate] = re.findall(r"Client \(4xx\)\s+([\d,.]+)/min", tooltip.inner_text())
        rates.append(float(rate.replace(",", "")))
        page.keyboard.press("ArrowRight")
    # Other tests add errors. A late scrape spreads the errors over more than a minute.
    assert sum(rates) >= 0.8 * ERROR_COUNT

    phone = {"viewport": {"width": 375, "height": 700}, "has_touch": True, "locale": "en-IN"}
    with chromium.new_context(**phone, timezone_id="Asia/Kolkata") as context:
        touch_page = browser.log_in(context, cloud)
        touch_page.get_by_role("link", name="Open charts").click()
        touch_page.get_by_role("link", name="Day", exact=True).click()
        touch_page.wait_for_url("**/metrics?span=day")
        capacity = touch_page.get_by_role("slider", name="Used capacity")
        capacity.tap()
        assert "All disks" in capacity.locator(".tooltip").inner_text()
        assert touch_page.get_by_text("Times in IST").count() > 0
        start_s = int(capacity.locator("..").get_attribute("data-start"))
        local_times = {
            f"{dt.datetime.fromtimestamp(time_s, INDIA):%H:%M}"
            for time_s in range(start_s, int(time.time()) + 60, 60)
        }
        ticks = capacity.locator("text", has_text=":").all_text_contents()
        assert ticks
        assert set(ticks) <= local_times
        assert touch_page.evaluate("document.documentElement.scrollWidth") <= 375
