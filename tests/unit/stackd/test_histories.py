"""Random histories of one stack: whatever is asked of it, and whenever its process dies, it ends as its last template says, or can be deleted."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.support.compute_harness import Killed
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    template_of,
)

NAMES = ("a", "b", "c", "d")
ACTIONS = ("cancel_update", "cancel_without_rollback", "suspend", "resume", "check")


def drawn(rng: random.Random) -> dict[str, Any]:
    """A template of some resources that need others, of which few fail."""
    found: dict[str, Any] = {}
    for name in rng.sample(NAMES, rng.randint(1, len(NAMES))):
        needs = rng.sample(list(found), rng.randint(0, min(1, len(found))))
        given = {
            "value": str(rng.randint(0, 3)),
            "update_replace": rng.random() < 0.3,
            "fail": rng.random() < 0.1,
            "action_wait_secs": {"create": rng.choice([0, 0, 5]), "delete": rng.choice([0, 3])},
        }
        found[name] = for_test(needs, **given)
        if rng.random() < 0.2:
            group = {"count": rng.randint(0, 2), "resource_def": for_test(**given)}
            found[name] = resource("OS::Heat::ResourceGroup", needs, **group)
    if rng.random() < 0.5:
        found["disk"] = resource("OS::Cinder::Volume", size=rng.randint(1, 2))
    return template_of(**found)


def ask(site: OrchestrationHarness, rng: random.Random) -> dict[str, Any] | None:
    """Ask for anything; the template, if it is to be that from now on."""
    what = rng.random()
    if what < 0.4:
        template = drawn(rng)
        body = {"template": template, "disable_rollback": rng.random() < 0.5}
        return template if site.stack("PUT", site.path(), body).status == 202 else None
    if what < 0.7:
        site.stack("POST", f"{site.path()}/actions", {rng.choice(ACTIONS): None})
    elif what < 0.8:
        path = f"{site.path()}/resources/{rng.choice(NAMES)}"
        site.stack("PATCH", path, {"mark_unhealthy": rng.random() < 0.7})
    elif what < 0.9:
        site.stack("POST", f"{site.path()}/snapshots", {})
    return None


def go_on(site: OrchestrationHarness, rng: random.Random) -> None:
    """Some looks, in the middle of which the process may die."""
    site.steps.count, site.steps.die_at = 0, rng.choice([-1, rng.randint(1, 12)])
    try:
        for _ in range(rng.randint(0, 3)):
            site.look()
            site.env.advance(rng.choice([0, 1, 6]))
        if rng.random() < 0.5:
            site.settle()
    except (Killed, BaseExceptionGroup):
        pass
    finally:
        site.steps.die_at = -1


@pytest.mark.parametrize("seed", range(12))
def test_a_stack_ends_as_it_was_asked_last(site: OrchestrationHarness, seed: int) -> None:
    """Complete with just what its template says, each with its value; or failed, and then it can be deleted."""
    rng = random.Random(seed)
    template = drawn(rng)
    site.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    for _ in range(8):
        go_on(site, rng)
        template = ask(site, rng) or template
    shown = site.made()
    if shown["stack_status"] in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}:
        held = site.resources()
        assert held.keys() == template["resources"].keys()
        for name, one in held.items():
            wanted = template["resources"][name]["properties"].get("value")
            assert one["attributes"].get("output") == wanted or one["resource_type"] != (
                "OS::Heat::TestResource"
            )
        volumes = site.call("GET", "/volumes/detail", prefix="/volume/v3").body["volumes"]
        assert len(volumes) == ("disk" in held)
    assert "IN_PROGRESS" not in shown["stack_status"]
    assert site.delete() == "DELETE_COMPLETE"
    for kind in ("volumes", "backups"):
        assert site.call("GET", f"/{kind}", prefix="/volume/v3").body[kind] == []
