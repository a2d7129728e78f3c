"""Stack operations, and queries of their results."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of
from tests.unit.ringstack.services.orchestration.snapshots import SERVER, resources_of_type

root_and_nested = pytest.mark.parametrize("is_within", [False, True])


def run_action(harness: OrchestrationHarness, action: str, name: str = "one") -> str:
    """Run an action and return the stack's resulting status."""
    reply = harness.stack("POST", f"{harness.path(name)}/actions", {action: None})
    assert reply.status == 200, reply
    return str(harness.wait_for_stack(name)["stack_status"])


def volume_ids(harness: OrchestrationHarness) -> set[str]:
    """Return the IDs of all volumes of the project."""
    return {
        volume["id"]
        for volume in harness.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
    }


def server_state(harness: OrchestrationHarness) -> tuple[str, str, int]:
    """Return the server's ID, image ID and number of rebuilds."""
    (name,) = (row["physical_resource_id"] for row in resources_of_type(harness, SERVER))
    actions = harness.call("GET", f"/servers/{name}/os-instance-actions").body["instanceActions"]
    return (
        name,
        harness.show(name)["image"]["id"],
        [action["action"] for action in actions].count("rebuild"),
    )


def cancel(harness: OrchestrationHarness, action: str) -> str:
    """Cancel the operation and return the stack's final status."""
    assert harness.stack("POST", f"{harness.path()}/actions", {action: None}).status == 200
    return str(harness.wait_for_stack()["stack_status"])


def nested_stack(**resources: Any) -> dict[str, Any]:
    """Return a nested stack resource that contains `resources`."""
    return resource("OS::Heat::Stack", template=json.dumps(template_of(**resources)))


def start_update(harness: OrchestrationHarness, template: Any) -> None:
    """Start an update and run it until it has to wait."""
    assert harness.stack("PUT", harness.path(), {"template": template}).status == 202
    for _ in range(2):
        harness.reconcile()
        harness.run_until_idle()


def completed_ids(harness: OrchestrationHarness, stack: dict[str, Any]) -> dict[str, str]:
    """Assert that the stack is complete, and return each resource's physical ID."""
    assert stack["stack_status"].endswith("_COMPLETE"), stack["stack_status_reason"]
    resource_rows = harness.resources(stack["stack_name"])
    return {name: row["physical_resource_id"] for name, row in resource_rows.items()}
