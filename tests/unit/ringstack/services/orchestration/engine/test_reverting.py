"""Rolling back or reverting a failed update keeps the original resources."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import DISK, read_volumes, write_volumes
from tests.unit.ringstack.services.orchestration.stack_operations import (
    cancel,
    completed_ids,
    nested_stack,
    root_and_nested,
    start_update,
    volume_ids,
)
from tests.unit.ringstack.services.orchestration.templates import (
    disk_template,
    instance_group,
    member_ids,
    server,
)

MEMBER = "AWS::AutoScaling::Instance"


def failing(template: dict[str, Any]) -> dict[str, Any]:
    """Return `template` with a resource that fails after all others are complete."""
    resources = template["resources"]
    return {
        **template,
        "resources": {**resources, "bad": heat_test_resource(list(resources), fail=True)},
    }


def fail_and_revert(
    harness: OrchestrationHarness, original: Any, changed: Any, *, rolls_back: bool
) -> None:
    stack = harness.change(failing(changed), disable_rollback=not rolls_back)
    assert stack["stack_status"] == ("ROLLBACK_COMPLETE" if rolls_back else "UPDATE_FAILED")
    assert harness.change(original)["stack_status"] == "UPDATE_COMPLETE"


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("policies", [("REPLACE", "IGNORE"), ("IGNORE", "REPLACE")])
def test_server_survives_a_changed_user_data_policy(
    harness: OrchestrationHarness, policies: tuple[str, str], rolls_back: bool
) -> None:
    original, changed = (
        template_of(vm=server(user_data=policy, user_data_update_policy=policy))
        for policy in policies
    )
    created = completed_ids(harness, harness.create(original))
    fail_and_revert(harness, original, changed, rolls_back=rolls_back)
    assert completed_ids(harness, harness.wait_for_stack()) == created


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("is_rolling", [False, True])
def test_members_survive_a_changed_rolling_update_policy(
    harness: OrchestrationHarness, is_rolling: bool, rolls_back: bool
) -> None:
    original = instance_group("a", 1, rolling=is_rolling)
    harness.create(original)
    created = member_ids(harness, MEMBER)
    changed = instance_group("b", 1, rolling=not is_rolling)
    fail_and_revert(harness, original, changed, rolls_back=rolls_back)
    assert member_ids(harness, MEMBER) == created


def test_rollback_to_a_name_that_no_longer_identifies_the_image(
    harness: OrchestrationHarness,
) -> None:
    def template(image: str) -> dict[str, Any]:
        return template_of(disk=resource(DISK["type"], size=1, image=image))

    name = call_service(harness, "GET", f"/image/v2/images/{IMAGE}")["name"]
    created = completed_ids(harness, harness.create(template(name)))
    harness.change(failing(template(IMAGE)))
    duplicate = call_service(harness, "POST", "/image/v2/images", {"name": name})
    try:
        assert completed_ids(harness, harness.change(template(name))) == created
    finally:
        call_service(harness, "DELETE", f"/image/v2/images/{duplicate['id']}")


@root_and_nested
def test_rollback_does_not_finish_a_cancelled_deletion(
    harness: OrchestrationHarness, is_within: bool
) -> None:
    original = disk_template(0, is_within)
    harness.create(original)
    contents, volumes = write_volumes(harness, "used"), volume_ids(harness)
    start_update(
        harness,
        template_of(wait=slow_resource(200), **({"it": nested_stack()} if is_within else {})),
    )
    assert cancel(harness, "cancel_without_rollback") == "UPDATE_FAILED"
    fail_and_revert(harness, original, original, rolls_back=True)
    assert (read_volumes(harness), volume_ids(harness)) == (contents, volumes)


def test_scaling_does_not_resume_a_cancelled_update(harness: OrchestrationHarness) -> None:
    scaling = {
        "group": resource(
            "OS::Heat::AutoScalingGroup", min_size=1, max_size=3, resource=heat_test_resource()
        ),
        "grow": resource(
            "OS::Heat::ScalingPolicy",
            auto_scaling_group_id={"get_resource": "group"},
            adjustment_type="change_in_capacity",
            scaling_adjustment=1,
        ),
    }
    harness.create(template_of(disk=DISK, **scaling))
    volumes = volume_ids(harness)
    start_update(harness, template_of(wait=slow_resource(200), **scaling))
    assert cancel(harness, "cancel_without_rollback") == "UPDATE_FAILED"
    harness.stack("POST", f"{harness.path()}/resources/grow/signal", {})
    assert (harness.wait_for_stack()["stack_status"], volume_ids(harness)) == (
        "UPDATE_FAILED",
        volumes,
    )


@pytest.mark.parametrize("hook", ["pre-delete", "post-delete"])
def test_hook_of_a_dropped_nested_resource_can_be_cleared(
    harness: OrchestrationHarness, hook: str
) -> None:
    environment = {"resource_registry": {"resources": {"it": {"old": {"hooks": hook}}}}}
    nested_id = completed_ids(
        harness, harness.create(template_of(it=nested_stack(old=heat_test_resource())))
    )["it"]
    body = {"template": template_of(it=nested_stack()), "environment": environment}
    assert harness.stack("PUT", harness.path(), body).status == 202
    harness.reconcile()
    path = harness.path(harness.resources()["it"]["attributes"]["stack_name"])
    assert path.endswith(nested_id)
    listed = harness.stack("GET", f"{path}/resources").body["resources"]
    assert [row["resource_name"] for row in listed] == ["old"]
    assert harness.stack("POST", f"{path}/resources/old/signal", {"unset_hook": hook}).status == 200
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"


def test_a_rollback_does_not_replace_a_server_that_was_resized_in_place(
    harness: OrchestrationHarness,
) -> None:
    """The disk has grown, so the rollback fails. It must not fall back to a replacement."""
    original = template_of(vm=server(flavor="f1", flavor_update_policy="REPLACE"))
    before = completed_ids(harness, harness.create(original, disable_rollback=False))
    failing = template_of(vm=server(flavor="f2"), bad=heat_test_resource("vm", fail=True))
    assert "a disk cannot shrink" in harness.change(failing)["stack_status_reason"]
    assert completed_ids(harness, harness.change(template_of(vm=server(flavor="f2")))) == before
