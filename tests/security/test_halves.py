"""A change that spans two services, and is refused by one of them, leaves nothing behind in the other."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.compute_harness import NETWORK, ComputeHarness


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ComputeHarness]:
    """A compute service with hosts, and a server that is unfit for what is asked."""
    made = ComputeHarness(tmp_path_factory.mktemp("halves"))
    yield made
    made.close()


def everything(site: ComputeHarness) -> Any:
    """What the services below have."""
    networks, volumes = site.networks, site.volumes
    return networks.ports, volumes.held, volumes.attachments, volumes.snapshots, site.images.held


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
def test_nothing_is_made_for_nothing(site: ComputeHarness, path: str, body: dict[str, Any]) -> None:
    """The row of the action cannot be written: no volume is reserved, no port made or taken, no image queued."""
    server = site.boot()["id"]
    named = {"VOLUME": site.volumes.add(name="mine").id, "PORT": site.networks.add().id}
    body = {
        key: {name: named.get(value, value) for name, value in given.items()} if given else given
        for key, given in body.items()
    }
    before = everything(site)
    site.refuse_jobs()
    assert site.call("POST", f"/servers/{server}/{path}", body, version="2.79").status == 500
    site.accept_jobs()
    assert everything(site) == before
