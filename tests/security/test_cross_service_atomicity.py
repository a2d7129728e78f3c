"""A change across two services leaves nothing in one if the other rejects it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.services.compute_harness import NETWORK, ComputeHarness


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ComputeHarness]:
    """Yield a compute harness with hosts."""
    harness = ComputeHarness(tmp_path_factory.mktemp("halves"))
    yield harness
    harness.close()


def service_state(harness: ComputeHarness) -> Any:
    """Return the state of the network, volume and image services."""
    networks, volumes = harness.networks, harness.volumes
    return (
        networks.ports,
        volumes.all_volumes,
        volumes.attachments,
        volumes.snapshots,
        harness.images.all_images,
    )


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("os-volume_attachments", {"volumeAttachment": {"volumeId": "VOLUME"}}),
        ("os-interface", {"interfaceAttachment": {"net_id": NETWORK}}),
        ("os-interface", {"interfaceAttachment": {"port_id": "PORT"}}),
        ("action", {"createImage": {"name": "i"}}),
        ("action", {"createBackup": {"name": "i", "backup_type": "daily", "rotation": 1}}),
        ("action", {"shelve": None}),
    ],
)
def test_failed_action_leaves_no_resources_behind(
    harness: ComputeHarness, path: str, body: dict[str, Any]
) -> None:
    """The action's job cannot be inserted, so no volume, port or image may change."""
    server = harness.boot()["id"]
    resource_ids = {
        "VOLUME": harness.volumes.add(name="mine").id,
        "PORT": harness.networks.add().id,
    }
    body = {
        key: {name: resource_ids.get(value, value) for name, value in fields.items()}
        if fields
        else fields
        for key, fields in body.items()
    }
    before = service_state(harness)
    harness.fail_job_inserts()
    assert harness.call("POST", f"/servers/{server}/{path}", body, version="2.79").status == 500
    harness.allow_job_inserts()
    assert service_state(harness) == before
