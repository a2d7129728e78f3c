"""Tests that stack operations resume after a crash without duplicates or leaks."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.services.compute_harness import Killed
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)


def template(word: str) -> dict[str, Any]:
    """Return a template with a nested volume, a network and a replaceable resource.

    Changing `word` forces the replacement.
    """
    disk = resource("OS::Cinder::Volume", size=1)
    group = resource("OS::Heat::ResourceGroup", resource_def=disk)
    net = resource("OS::Neutron::Net", name=word)
    return template_of(
        group=group, net=net, last=heat_test_resource("net", value=word, update_replace=True)
    )


def count_volumes_and_networks(harness: OrchestrationHarness) -> tuple[int, int]:
    """Return the numbers of existing volumes and networks."""
    volumes = harness.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
    networks = harness.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    return len(volumes), len(networks)


def finishes_before_crash(harness: OrchestrationHarness, step: int) -> bool:
    """Run with a crash after write `step`; return True if the run finished first.

    The crash may happen inside a transaction or after one.
    """
    harness.steps.count, harness.steps.die_at = 0, step
    try:
        harness.finish()
    except (Killed, BaseExceptionGroup):  # Several tasks are killed together.
        harness.restart_workers()
        return False
    finally:
        harness.steps.die_at = -1
    return True


@pytest.mark.parametrize("first", range(1, 4))
def test_stack_operations_survive_crashes(harness: OrchestrationHarness, first: int) -> None:
    """Create, update and delete each crash at every third write."""
    body = {"stack_name": "one", "template": template("a")}
    harness.stack("POST", "/stacks", body)
    baseline = count_volumes_and_networks(harness)
    for word, status in (("a", "CREATE"), ("b", "UPDATE"), (None, "DELETE")):
        if word == "b":
            harness.stack("PUT", harness.path(), {"template": template("b")})
        elif word is None:
            harness.stack("DELETE", harness.path())
        step = first
        while not finishes_before_crash(harness, step):
            step += 3
        assert harness.show_stack()["stack_status"] == f"{status}_COMPLETE"
        added = 0 if word is None else 1
        assert count_volumes_and_networks(harness) == (baseline[0] + added, baseline[1] + added)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_stack_of_200_resources_survives_random_crashes(
    harness: OrchestrationHarness, seed: int
) -> None:
    """No operation gets stuck, and no volume or network is leaked."""
    random = Random(seed)
    baseline = count_volumes_and_networks(harness)

    def large(word: str) -> dict[str, Any]:
        disks = {f"disk{n}": resource("OS::Cinder::Volume", size=1) for n in range(5)}
        nets = {f"net{n}": resource("OS::Neutron::Net", name=word) for n in range(5)}
        rest = {
            f"t{n}": heat_test_resource(f"net{n % 5}", value=word, update_replace=n % 7 == 0)
            for n in range(190)
        }
        return template_of(**disks, **nets, **rest)

    for action, value in (("CREATE", "a"), ("UPDATE", "b"), ("DELETE", None)):
        if action == "CREATE":
            harness.stack("POST", "/stacks", {"stack_name": "one", "template": large("a")})
        elif action == "UPDATE":
            harness.stack("PUT", harness.path(), {"template": large("b")})
        else:
            harness.stack("DELETE", harness.path())
        crashes = 0
        while not finishes_before_crash(harness, random.randint(1, 60)) and crashes < 40:
            crashes += 1
        harness.finish()
        assert crashes
        assert harness.show_stack()["stack_status"] == f"{action}_COMPLETE"
        added = 0 if value is None else 5
        assert count_volumes_and_networks(harness) == (baseline[0] + added, baseline[1] + added)
