"""Tests that rollback restores the resource that a stack had before the update.

Several resources may have had the same name.
"""

from __future__ import annotations

import pytest

from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import (
    DISK,
    disk_ids,
    read_volumes,
    write_volumes,
)
from tests.unit.ringstack.services.orchestration.stack_operations import (
    cancel,
    nested_stack,
    root_and_nested,
    start_update,
    volume_ids,
)
from tests.unit.ringstack.services.orchestration.templates import disk_template


@root_and_nested
@pytest.mark.parametrize("last", [1, 2])
def test_rollback_after_a_cancelled_update(
    harness: OrchestrationHarness, is_within: bool, last: int
) -> None:
    """The cancelled update's volume stays in use. The original stays until an update succeeds."""
    harness.create(disk_template(0, is_within))
    original = volume_ids(harness)
    start_update(harness, disk_template(1, is_within, slow=slow_resource(50)))
    assert cancel(harness, "cancel_without_rollback") == "UPDATE_FAILED"
    contents, disks = write_volumes(harness, "used"), disk_ids(harness)
    start_update(
        harness, disk_template(last, is_within, slow=slow_resource(50), more=slow_resource(50))
    )
    assert cancel(harness, "cancel_update") == "ROLLBACK_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, disks | original)


@root_and_nested
def test_rollback_after_a_superseded_update(harness: OrchestrationHarness, is_within: bool) -> None:
    harness.create(disk_template(0, is_within), disable_rollback=False)
    contents, disks = write_volumes(harness, "used"), disk_ids(harness)
    start_update(harness, disk_template(1, is_within, slow=slow_resource(50)))
    failed = harness.change(disk_template(2, is_within, bad=heat_test_resource("disk", fail=True)))
    assert failed["stack_status"] == "ROLLBACK_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, disks)


def test_nested_stack_stops_a_cancelled_update(harness: OrchestrationHarness) -> None:
    """If it continued while waiting for its rollback, it would delete its volume."""
    first = slow_resource(50, action="update", value="a")
    harness.create(template_of(first=first, it=nested_stack(disk=DISK) | {"depends_on": "first"}))
    contents = write_volumes(harness, "used")
    other = nested_stack(
        wait=slow_resource(5), disk=resource(DISK["type"], "wait", size=1, image=IMAGE)
    )
    start_update(harness, template_of(first=heat_test_resource(value="b"), it=other))
    assert (cancel(harness, "cancel_update"), read_volumes(harness)) == (
        "ROLLBACK_COMPLETE",
        contents,
    )


def test_rollback_restores_the_volume_of_a_completed_nested_stack(
    harness: OrchestrationHarness,
) -> None:
    harness.create(disk_template(0, is_within=True), disable_rollback=False)
    contents = write_volumes(harness, "used")
    disks, template = disk_ids(harness), disk_template(1, is_within=True)
    template["resources"]["bad"] = heat_test_resource("it", fail=True)
    assert harness.change(template)["stack_status"] == "ROLLBACK_COMPLETE"
    assert (read_volumes(harness), volume_ids(harness)) == (contents, disks)
