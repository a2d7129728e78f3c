"""Property test that no sequence of stack operations loses a volume.

The operations are updates, failures, cancellations and rollbacks. A volume's name encodes its
position in the stack tree and the property that forces replacement, so equal names mean equal
definitions. A volume may disappear only after an update that does not request it has succeeded.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.support.services.compute_harness import IMAGE, PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.snapshots import swap_volume_data

SOURCES: tuple[dict[str, str], ...] = ({}, {"availability_zone": "nova"}, {"image": IMAGE})
CANCELLATIONS = ("cancel_update", "cancel_without_rollback")


@dataclass
class Revision:
    """A random update request, and the names of the volumes that it defines."""

    body: dict[str, Any] = field(default_factory=dict)
    volumes: set[str] = field(default_factory=set)
    can_succeed_at_once: bool = True


class Generator:
    """Source of revisions that often return to an earlier definition."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.revisions: list[Revision] = []

    def generate(self, *, with_faults: bool = True) -> Revision:
        rng, revision = self._rng, Revision()
        path = f"file:///{rng.choice('ab')}/part.yaml"
        part = {"disk": self._volume(revision, "part"), "group": self._group(revision, "deep")}
        inline = {"disk": self._volume(revision, "inline")}
        root = {
            "disk": self._volume(revision, "root"),
            "part": resource(rng.choice([path, "My::Part"])),
            "group": self._group(revision, "group"),
        }
        if rng.random() < 0.3:
            revision.volumes = {name for name in revision.volumes if not name.startswith("part")}
            del part["disk"]
        # A new name each time: updating an earlier fault resource would not wait.
        fault_name = f"fault{len(self.revisions)}"
        if with_faults and rng.random() < 0.7:
            fault = rng.choice([heat_test_resource(fail=True), slow_resource(200)])
            level = rng.choice([root, root, part, inline])
            level[fault_name] = {**fault, "depends_on": list(level) if rng.random() < 0.8 else []}
            revision.can_succeed_at_once = False
        root["inline"] = resource("OS::Heat::Stack", template=json.dumps(template_of(**inline)))
        if fault_name in root and root[fault_name]["depends_on"]:
            root[fault_name]["depends_on"].append("inline")
        revision.body = {
            "template": {**template_of(**root), "description": str(len(self.revisions))},
            "files": {path: json.dumps(template_of(**part))},
            "environment": {"resource_registry": {"My::Part": path}},
            "disable_rollback": rng.random() < 0.5,
        }
        self.revisions.append(revision)
        return revision

    def _volume(self, revision: Revision, position: str, count: int = 1) -> dict[str, Any]:
        source = self._rng.choice([0, 0, 0, 1, 1, 2])
        name = f"{position}-{source}"
        revision.volumes |= {name.replace("%index%", str(index)) for index in range(count)}
        description = self._rng.choice("xy")
        return resource(
            "OS::Cinder::Volume", size=1, name=name, description=description, **SOURCES[source]
        )

    def _group(self, revision: Revision, position: str) -> dict[str, Any]:
        count = self._rng.randint(0, 2)
        member = self._volume(revision, f"{position}-%index%", count)
        return resource("OS::Heat::ResourceGroup", count=count, resource_def=member)


class Model:
    """The IDs of the volumes that must still exist, by name. Each stores a prefix of its ID."""

    def __init__(self, harness: OrchestrationHarness) -> None:
        self._harness = harness
        self._expected: dict[str, str] = {}

    def allow_loss_except(self, revision: Revision) -> None:
        self._expected = {
            name: volume_id
            for name, volume_id in self._expected.items()
            if name in revision.volumes
        }

    def verify(self) -> list[str]:
        """Check all expected volumes and their contents. Return the names of all volumes."""
        volumes = list_volumes(self._harness)
        existing = {(volume["name"], volume["id"]) for volume in volumes}
        assert set(self._expected.items()) <= existing
        for volume_id in self._expected.values():
            assert swap_volume_data(self._harness, volume_id) == volume_id[:16].encode()
        for volume in volumes:
            if volume["name"] not in self._expected and volume["status"] == "available":
                swap_volume_data(self._harness, volume["id"], volume["id"][:16].encode())
                self._expected[volume["name"]] = volume["id"]
        return sorted(volume["name"] for volume in volumes)


def list_volumes(harness: OrchestrationHarness) -> list[dict[str, Any]]:
    return list(harness.call("GET", "/volumes/detail", prefix="/volume/v3").body["volumes"])


def run_sequence(harness: OrchestrationHarness, seed: int, steps: int) -> None:
    rng = random.Random(seed)
    generator, model = Generator(rng), Model(harness)
    harness.create(**generator.generate(with_faults=False).body)
    model.verify()
    for step in range(steps):
        is_last = step == steps - 1
        revision = generator.generate(with_faults=not is_last)
        harness.advance_clock(1)
        assert harness.stack("PUT", harness.path(), revision.body).status == 202
        outcome = "finish" if is_last else rng.choice(["finish", "supersede", *CANCELLATIONS])
        if outcome != "finish":
            for _ in range(rng.randint(0, 3)):
                harness.run_until_idle()
                harness.reconcile()
            if outcome != "cancel_update" and revision.can_succeed_at_once:
                model.allow_loss_except(revision)  # The cleanup may have begun.
            if outcome == "supersede" and harness.row()["action"] == "UPDATE":
                continue
            if outcome in CANCELLATIONS:
                assert (
                    harness.stack("POST", f"{harness.path()}/actions", {outcome: None}).status < 500
                )
        stack = harness.wait_for_stack()
        harness.run_until_idle()
        assert stack["stack_status"] == "UPDATE_COMPLETE" or not is_last, stack
        applied = generator.revisions[int(stack["description"])]
        if stack["stack_status"] == "ROLLBACK_COMPLETE":
            assert applied.volumes <= set(model.verify())
        elif stack["stack_status"] == "UPDATE_COMPLETE":
            model.allow_loss_except(applied)
            assert model.verify() == sorted(applied.volumes)
        else:
            model.verify()
    assert harness.delete() == "DELETE_COMPLETE"
    assert list_volumes(harness) == []
    assert harness.stack("GET", "/stacks?show_nested=1").body["stacks"] == []


@pytest.fixture
def harness_without_volume_quota(harness: OrchestrationHarness) -> Iterator[OrchestrationHarness]:
    """Return the harness without a volume quota. Failed updates accumulate retired volumes."""
    path = f"/volume/v3/os-quota-sets/{PROJECTS['demo']}"
    assert (
        call_service(harness, "PUT", path, {"quota_set": {"volumes": -1}})["quota_set"]["volumes"]
        == -1
    )
    yield harness
    call_service(harness, "DELETE", path)


@pytest.mark.parametrize("seed", range(2))
def test_volumes_survive_random_operations(
    harness_without_volume_quota: OrchestrationHarness, seed: int
) -> None:
    run_sequence(harness_without_volume_quota, seed, steps=5)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 140))
def test_volumes_survive_many_random_operations(
    harness_without_volume_quota: OrchestrationHarness, seed: int
) -> None:
    run_sequence(harness_without_volume_quota, seed, steps=12)
