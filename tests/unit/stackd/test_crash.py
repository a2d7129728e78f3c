"""The process may die at any moment: the next one goes on, and nothing is made twice or left over."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.compute_harness import Killed
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)


def template(word: str) -> dict[str, Any]:
    """A volume in a stack within, a network beside it, and something that is replaced when the word changes."""
    disk = resource("OS::Cinder::Volume", size=1)
    group = resource("OS::Heat::ResourceGroup", resource_def=disk)
    net = resource("OS::Neutron::Net", name=word)
    return template_of(group=group, net=net, last=for_test("net", value=word, update_replace=True))


def counted(site: OrchestrationHarness) -> tuple[int, int]:
    """Volumes and networks that are there."""
    volumes = site.call("GET", "/volumes", prefix="/volume/v3").body["volumes"]
    networks = site.call("GET", "/networks", prefix="/network/v2.0").body["networks"]
    return len(volumes), len(networks)


def lives_through(site: OrchestrationHarness, step: int) -> bool:
    """Go on until the process dies after its `step`-th write, inside a transaction or after one; whether it has not."""
    site.steps.count, site.steps.die_at = 0, step
    try:
        site.finish()
    except (Killed, BaseExceptionGroup):  # several tasks die together
        site.begin_anew()
        return False
    finally:
        site.steps.die_at = -1
    return True


@pytest.mark.parametrize("first", range(1, 4))
def test_a_stack_outlives_its_process(site: OrchestrationHarness, first: int) -> None:
    """Made, changed and removed, with a death at every third write in each."""
    body = {"stack_name": "one", "template": template("a")}
    site.stack("POST", "/stacks", body)
    bare = counted(site)
    for wanted, status in (("a", "CREATE"), ("b", "UPDATE"), (None, "DELETE")):
        if wanted == "b":
            site.stack("PUT", site.path(), {"template": template("b")})
        elif wanted is None:
            site.stack("DELETE", site.path())
        step = first
        while not lives_through(site, step):
            step += 3
        assert site.seen_stack()["stack_status"] == f"{status}_COMPLETE"
        more = 0 if wanted is None else 1
        assert counted(site) == (bare[0] + more, bare[1] + more)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_a_stack_of_200_resources_outlives_deaths_at_random(
    site: OrchestrationHarness, seed: int
) -> None:
    """Volumes, networks and what stands on them; nothing is stuck, nothing is left."""
    random = Random(seed)
    bare = counted(site)

    def large(word: str) -> dict[str, Any]:
        disks = {f"disk{n}": resource("OS::Cinder::Volume", size=1) for n in range(5)}
        nets = {f"net{n}": resource("OS::Neutron::Net", name=word) for n in range(5)}
        rest = {
            f"t{n}": for_test(f"net{n % 5}", value=word, update_replace=n % 7 == 0)
            for n in range(190)
        }
        return template_of(**disks, **nets, **rest)

    for action, wanted in (("CREATE", "a"), ("UPDATE", "b"), ("DELETE", None)):
        if action == "CREATE":
            site.stack("POST", "/stacks", {"stack_name": "one", "template": large("a")})
        elif action == "UPDATE":
            site.stack("PUT", site.path(), {"template": large("b")})
        else:
            site.stack("DELETE", site.path())
        deaths = 0
        while not lives_through(site, random.randint(1, 60)) and deaths < 40:
            deaths += 1
        site.finish()
        assert deaths
        assert site.seen_stack()["stack_status"] == f"{action}_COMPLETE"
        more = 0 if wanted is None else 5
        assert counted(site) == (bare[0] + more, bare[1] + more)
