"""Tests that stack operations resume after a crash without duplicates or leaks."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.compute_harness import Killed
from tests.support.orchestration_harness import (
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


def count_volumes_and_networks(site: OrchestrationHarness) -> tuple[int, int]:
    """Return the numbers of existing volumes and networks."""
    volumes = site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
    networks = site.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    return len(volumes), len(networks)


def finishes_before_crash(site: OrchestrationHarness, step: int) -> bool:
    """Run with a crash after write `step`; return True if the run finished first.

    The crash may happen inside a transaction or after one.
    """
    site.steps.count, site.steps.die_at = 0, step
    try:
        site.finish()
    except (Killed, BaseExceptionGroup):  # Several tasks are killed together.
        site.restart_workers()
        return False
    finally:
        site.steps.die_at = -1
    return True


@pytest.mark.parametrize("first", range(1, 4))
def test_stack_operations_survive_crashes(site: OrchestrationHarness, first: int) -> None:
    """Create, update and delete each crash at every third write."""
    body = {"stack_name": "one", "template": template("a")}
    site.stack("POST", "/stacks", body)
    baseline = count_volumes_and_networks(site)
    for word, status in (("a", "CREATE"), ("b", "UPDATE"), (None, "DELETE")):
        if word == "b":
            site.stack("PUT", site.path(), {"template": template("b")})
        elif word is None:
            site.stack("DELETE", site.path())
        step = first
        while not finishes_before_crash(site, step):
            step += 3
        assert site.show_stack()["stack_status"] == f"{status}_COMPLETE"
        added = 0 if word is None else 1
        assert count_volumes_and_networks(site) == (baseline[0] + added, baseline[1] + added)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_stack_of_200_resources_survives_random_crashes(
    site: OrchestrationHarness, seed: int
) -> None:
    """No operation gets stuck, and no volume or network is leaked."""
    random = Random(seed)
    baseline = count_volumes_and_networks(site)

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
            site.stack("POST", "/stacks", {"stack_name": "one", "template": large("a")})
        elif action == "UPDATE":
            site.stack("PUT", site.path(), {"template": large("b")})
        else:
            site.stack("DELETE", site.path())
        crashes = 0
        while not finishes_before_crash(site, random.randint(1, 60)) and crashes < 40:
            crashes += 1
        site.finish()
        assert crashes
        assert site.show_stack()["stack_status"] == f"{action}_COMPLETE"
        added = 0 if value is None else 5
        assert count_volumes_and_networks(site) == (baseline[0] + added, baseline[1] + added)
