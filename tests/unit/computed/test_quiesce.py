"""Tests that guests are frozen for image snapshots and always thawed."""

from __future__ import annotations

from typing import Any

import pytest

from computed.agent.fake_hypervisor import FakeHypervisor
from core.errors import Refused, Unavailable
from tests.support.services.compute_harness import ComputeHarness

WITH_GUEST_AGENT = {"hw_qemu_guest_agent": "yes"}
QUIESCE_REQUIRED = {**WITH_GUEST_AGENT, "os_require_quiesce": "yes"}
IMAGE = "11111111-0000-4000-8000-0000000000aa"
both_backings = pytest.mark.parametrize("on_volumes", [False, True], ids=["image", "volumes"])


class Server:
    """Running server for quiesce tests.

    `frozen_at_snapshot` has the guest's state at each volume snapshot.
    """

    def __init__(
        self, harness: ComputeHarness, properties: dict[str, str], on_volumes: bool
    ) -> None:
        self.harness = harness
        harness.images.add(IMAGE, name="guest", properties=properties)
        attributes: dict[str, Any] = {"imageRef": IMAGE}
        if on_volumes:
            blank = {"source_type": "blank", "destination_type": "volume", "volume_size": 1}
            root = blank | {"source_type": "image", "uuid": IMAGE, "boot_index": 0}
            attributes = {"imageRef": None, "block_device_mapping_v2": [root, blank]}
        self.id = harness.boot(**attributes)["id"]
        self.host: FakeHypervisor = next(h for h in harness.fakes.values() if self.id in h.machines)
        self.machine = self.host.machines[self.id]
        self.frozen_at_snapshot: list[bool] = []
        self.at_snapshot = lambda: None
        exports = harness.volumes.service.nodes.exports("node1")
        flush = exports.flush

        async def flush_before_snapshot(volume_id: str) -> None:
            self.frozen_at_snapshot.append(self.machine.frozen)
            self.at_snapshot()
            await flush(volume_id)

        exports.flush = flush_before_snapshot  # type: ignore[method-assign]

    def save(self, action: str = "createImage", **options: Any) -> str:
        """Create an image and return its final status."""
        reply = self.harness.act(self.id, action, {"name": "saved", **options})
        assert reply.status == 202, reply
        assert self.harness.show(self.id)["OS-EXT-STS:task_state"] is None
        image = self.harness.images.all_images.get(reply.body["image_id"])
        return "deleted" if image is None else image.status


@both_backings
def test_snapshots_are_taken_while_frozen(sqlite_harness: ComputeHarness, on_volumes: bool) -> None:
    server = Server(sqlite_harness, WITH_GUEST_AGENT, on_volumes)
    assert server.save() == "active"
    if not on_volumes:
        assert server.save("createBackup", backup_type="daily", rotation=1) == "active"
    assert server.frozen_at_snapshot == [True, True]
    assert not server.machine.frozen


@both_backings
@pytest.mark.parametrize(
    ("properties", "status"), [(WITH_GUEST_AGENT, "active"), (QUIESCE_REQUIRED, "deleted")]
)
def test_an_unresponsive_agent_fails_only_a_required_quiesce(
    sqlite_harness: ComputeHarness, on_volumes: bool, properties: dict[str, str], status: str
) -> None:
    server = Server(sqlite_harness, properties, on_volumes)
    server.host.failing["freeze"] = Unavailable("NoAgent", "the guest agent does not respond")
    assert server.save() == status
    if status == "deleted":
        assert (server.frozen_at_snapshot, sqlite_harness.volumes.snapshots) == ([], {})


@both_backings
def test_a_failed_snapshot_thaws_the_guest(
    sqlite_harness: ComputeHarness, on_volumes: bool
) -> None:
    def fail() -> None:
        raise Refused("Broken", "the volume cannot be flushed")

    server = Server(sqlite_harness, WITH_GUEST_AGENT, on_volumes)
    server.at_snapshot = fail
    assert server.save() == "deleted"
    assert server.frozen_at_snapshot[0]
    assert not server.machine.frozen


def test_a_freeze_that_ends_early_fails_a_required_quiesce(sqlite_harness: ComputeHarness) -> None:
    server = Server(sqlite_harness, QUIESCE_REQUIRED, on_volumes=False)
    server.at_snapshot = lambda: setattr(server.machine, "frozen", False)
    assert server.save() == "deleted"


def test_required_quiesce_without_an_agent_needs_a_stopped_server(
    sqlite_harness: ComputeHarness,
) -> None:
    server = Server(sqlite_harness, {"os_require_quiesce": "true"}, on_volumes=False)
    reply = sqlite_harness.act(server.id, "createImage", {"name": "saved"})
    assert reply.status == 400
    assert "os_require_quiesce" in reply.body["badRequest"]["message"]
    sqlite_harness.act(server.id, "os-stop")
    assert server.save() == "active"
