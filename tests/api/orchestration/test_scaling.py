"""OpenStack's autoscaling scenarios, run with real guests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from ringstack.image_builder import image as guest_image
from tests.api.telemetry.aodh_tools import tools
from tests.support import tempest_run
from tests.support.running_cloud import RunningCloud

__all__ = ["tools"]
pytestmark = [pytest.mark.slow, pytest.mark.long]
SCENARIOS = r"telemetry_tempest_plugin\.scenario\..*\.test_autoscaling"
INTERVAL_S = 15  # As in OpenStack's CI; guests are busy for only two minutes.
GRANULARITY_S = 60
BUSY_CPU_FRACTION = 0.1  # Fraction of one CPU.
SERVICES = ("heat", "aodh", "gnocchi", "ceilometer", "sg_core")


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs guests and meters them frequently."""
    running = RunningCloud(tmp_path_factory.mktemp("scaling") / "data")
    policy = running.data / "policy"
    policy.mkdir(parents=True)
    (policy / "metering.yaml").write_text(f"servers: {{interval: {INTERVAL_S} s}}\n")
    running.up(guests=True)
    yield running
    running.end()


def test_autoscaling_groups_follow_guest_load(
    cloud: RunningCloud, tools: Path, tmp_path: Path
) -> None:
    """Each guest is busy at first, so alarms scale a group to two and back to one.

    One group's alarms query Gnocchi, and the other's query Prometheus.
    """
    workspace = tmp_path / "workspace"
    flavor = cloud.run("openstack", "flavor", "show", "tiny", "-f", "value", "-c", "id")
    text = tempest_run.configuration(
        cloud,
        workspace,
        *tempest_run.SERVICES,
        service_available=dict.fromkeys(SERVICES, True),
        compute={"flavor_ref": flavor.stdout.strip()},
        scenario={"img_file": guest_image.ensure_image(), "img_disk_format": "raw"},
        telemetry={
            "alarm_granularity": GRANULARITY_S,
            "alarm_threshold": int(BUSY_CPU_FRACTION * GRANULARITY_S * 1e9),
            "scaledown_alarm_threshold": int(BUSY_CPU_FRACTION * 1e11),
            "ceilometer_polling_interval": INTERVAL_S,
            "prometheus_scrape_interval": 2 * INTERVAL_S,
        },
    )
    results, output = tempest_run.run(
        workspace, text, SCENARIOS, concurrency=2, timeout_s=3000, tools=tools
    )
    assert list(results.values()) == ["ok", "ok"], output[-20_000:]
