"""Tests with random operations and crashes on one stack.

The stack must end up matching its last template, or be deletable.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.support.services.compute_harness import Killed
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)

NAMES = ("a", "b", "c", "d")
ACTIONS = ("cancel_update", "cancel_without_rollback", "suspend", "resume", "check")


def random_template(rng: random.Random) -> dict[str, Any]:
    """Return a random template with dependencies and occasional failing resources."""
    definitions: dict[str, Any] = {}
    for name in rng.sample(NAMES, rng.randint(1, len(NAMES))):
        dependencies = rng.sample(list(definitions), rng.randint(0, min(1, len(definitions))))
        properties = {
            "value": str(rng.randint(0, 3)),
            "update_replace": rng.random() < 0.3,
            "fail": rng.random() < 0.1,
            "action_wait_secs": {"create": rng.choice([0, 0, 5]), "delete": rng.choice([0, 3])},
        }
        definitions[name] = heat_test_resource(dependencies, **properties)
        if rng.random() < 0.2:
            group = {"count": rng.randint(0, 2), "resource_def": heat_test_resource(**properties)}
            definitions[name] = resource("OS::Heat::ResourceGroup", dependencies, **group)
    if rng.random() < 0.5:
        definitions["disk"] = resource("OS::Cinder::Volume", size=rng.randint(1, 2))
    return template_of(**definitions)


def send_random_request(harness: OrchestrationHarness, rng: random.Random) -> dict[str, Any] | None:
    """Send a random request, and return the new template if an update was accepted."""
    roll = rng.random()
    if roll < 0.4:
        template = random_template(rng)
        body = {"template": template, "disable_rollback": rng.random() < 0.5}
        return template if harness.stack("PUT", harness.path(), body).status == 202 else None
    if roll < 0.7:
        harness.stack("POST", f"{harness.path()}/actions", {rng.choice(ACTIONS): None})
    elif roll < 0.8:
        path = f"{harness.path()}/resources/{rng.choice(NAMES)}"
        harness.stack("PATCH", path, {"mark_unhealthy": rng.random() < 0.7})
    elif roll < 0.9:
        harness.stack("POST", f"{harness.path()}/snapshots", {})
    return None


def run_some_passes(harness: OrchestrationHarness, rng: random.Random) -> None:
    """Run a few reconcile passes, possibly with a crash."""
    harness.steps.count, harness.steps.die_at = 0, rng.choice([-1, rng.randint(1, 12)])
    try:
        for _ in range(rng.randint(0, 3)):
            harness.reconcile()
            harness.env.advance(rng.choice([0, 1, 6]))
        if rng.random() < 0.5:
            harness.run_until_idle()
    except (Killed, BaseExceptionGroup):
        pass
    finally:
        harness.steps.die_at = -1


@pytest.mark.parametrize("seed", range(12))
def test_stack_converges_to_its_last_template(harness: OrchestrationHarness, seed: int) -> None:
    """A complete stack matches the template exactly, and any stack can be deleted."""
    rng = random.Random(seed)
    template = random_template(rng)
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    for _ in range(8):
        run_some_passes(harness, rng)
        template = send_random_request(harness, rng) or template
    stack = harness.wait_for_stack()
    if stack["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}:
        resource_rows = harness.resources()
        assert resource_rows.keys() == template["resources"].keys()
        for name, row in resource_rows.items():
            expected = template["resources"][name]["properties"].get("value")
            assert row["attributes"].get("output") == expected or row["resource_type"] != (
                "OS::Heat::TestResource"
            )
        volumes = harness.call("GET", "/volumes/detail", prefix="/volume/v3").body["volumes"]
        assert len(volumes) == ("disk" in resource_rows)
    assert "IN_PROGRESS" not in stack["stack_status"]
    assert harness.delete() == "DELETE_COMPLETE"
    for kind in ("volumes", "backups"):
        assert harness.call("GET", f"/{kind}", prefix="/volume/v3").body[kind] == []
