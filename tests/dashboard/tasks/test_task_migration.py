"""Browser test of automatic evacuation and live migration, on a cloud with two fake hosts."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.api_setup import api_request
from tests.dashboard.browser import origin_of
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.dashboard.tasks.navigation import COMPUTE, LATEST, check_layout, open_tab, press
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud whose live migrations last until they are aborted or forced."""
    running = RunningCloud(tmp_path_factory.mktemp("migration") / "data")
    running.up()
    options = ("--data", str(running.data), "--host", "host", "--count", "2", "--never-converge")
    with subprocess.Popen([sys.executable, "-m", "computed.fakehost", *options]) as hosts:
        yield running
        hosts.terminate()
    running.end()


def test_evacuation_choice_and_live_migration(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    def get(path: str) -> Any:
        return api_request(resources.visitor, "GET", COMPUTE + path, **LATEST)

    def wait_for_status(status: str) -> None:
        wait_until(lambda: get(path)["server"]["status"] == status)
        page.reload()

    resources.post("/console/flavors", name="little", vcpus="1", ram="512", disk="1")
    resources.post("/console/networks", name="office", range="10.0.7.0/24")
    image = {"name": "linux", "disk_format": "raw", "container_format": "bare"}
    image_id = resources.api_request("POST", "/image/v2/images", image)["id"]
    resources.api_request("PUT", f"/image/v2/images/{image_id}/file", bytes(512))
    wait_until(lambda: len(get("/os-services?binary=nova-compute")["services"]) == 2)

    page.goto(f"{origin_of(cloud)}/console/servers/new")
    page.get_by_label("Name", exact=True).fill("shop")
    page.get_by_role("combobox", name="Key pair").select_option("")
    page.get_by_label("Automatic evacuation").check()
    check_layout(page, "launch-evacuation")
    press(page, "Create")
    path = f"/servers/{resources.id_of('server', 'shop')}"
    wait_for_status("ACTIVE")
    assert get(path)["server"]["metadata"] == {"HA_Enabled": "True"}
    check_layout(page, "server-evacuation")
    press(page, "Disable automatic evacuation")
    assert get(path)["server"]["metadata"] == {"HA_Enabled": "False"}

    source = get(path)["server"]["OS-EXT-SRV-ATTR:host"]
    [target] = {"host-0", "host-1"} - {source}
    open_tab(page, "Migration")
    page.get_by_label("Destination host").select_option(target)
    press(page, "Migrate")
    page.get_by_text("of memory is copied").wait_for()
    press(page, "Abort migration")
    wait_for_status("ACTIVE")
    assert get(path)["server"]["OS-EXT-SRV-ATTR:host"] == source
    check_layout(page, "migration-form")

    press(page, "Migrate")
    page.get_by_text("of memory is copied").wait_for()
    check_layout(page, "migration-progress")
    [migration] = get(f"{path}/migrations")["migrations"]
    action_path = f"{COMPUTE}{path}/migrations/{migration['id']}/action"
    api_request(resources.visitor, "POST", action_path, {"force_complete": None}, **LATEST)
    page.get_by_role("cell", name="completed").wait_for()
    assert get(path)["server"]["OS-EXT-SRV-ATTR:host"] == target
