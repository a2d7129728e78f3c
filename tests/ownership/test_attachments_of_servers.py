"""Only Compute may change or delete a server's attachment (CVE-2023-2088).

Block Storage consults Compute in the same transaction.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from blockd.db import attachments
from core.sql import rows
from tests.support.services.compute_harness import ComputeHarness

CONNECTOR = {"host": "compute1", "mountpoint": "/dev/vdb"}


class PendingAttachment:
    """A server with a volume attachment in progress."""

    def __init__(self, harness: ComputeHarness) -> None:
        self.harness, self.server, self.volume = (
            harness,
            harness.boot()["id"],
            harness.volumes.add().id,
        )
        body = {"volumeAttachment": {"volumeId": self.volume}}
        path = f"/servers/{self.server}/os-volume_attachments"
        assert harness.call("POST", path, body).status == 200
        all_attachments = harness.volumes.attachments.items()
        (self.id,) = (name for name, (volume, *_) in all_attachments if volume == self.volume)
        self.action, self.path = f"/volumes/{self.volume}/action", f"/attachments/{self.id}"

    def request_status(self, method: str, path: str, body: Any = None, who: str = "demo") -> int:
        """Send a request to Block Storage and return its HTTP status."""
        block = {"prefix": "/volume/v3", "version": "volume 3.70"}
        return self.harness.call(method, path, body, who=who, **block).status  # type: ignore[arg-type]

    @property
    def status(self) -> str:
        """The status of the volume."""
        return self.harness.volumes.all_volumes[self.volume].status


@pytest.fixture
def one(tmp_path: Path) -> Iterator[PendingAttachment]:
    with contextlib.closing(ComputeHarness(tmp_path)) as harness:
        yield PendingAttachment(harness)


def test_volume_actions_cannot_detach_from_server(one: PendingAttachment) -> None:
    """Legacy and forced detach actions are rejected, even for an administrator."""
    one.harness.run_until_idle()
    for body in (
        {"os-detach": {}},
        {"os-terminate_connection": {"connector": {"ip": "192.0.2.1"}}},
        {"os-force_detach": {"connector": CONNECTOR}},
        {"os-reset_status": {"status": "available", "attach_status": "detached"}},
    ):
        assert one.request_status("POST", one.action, body, "admin") == 409, body
    assert one.status == "in-use"
    one.harness.call("DELETE", f"/servers/{one.server}/os-volume_attachments/{one.volume}")
    one.harness.run_until_idle()
    assert one.status == "available"


@pytest.mark.parametrize("who", ["admin", "service"])
def test_force_does_not_delete_the_volume_of_a_server(one: PendingAttachment, who: str) -> None:
    """Cinder answers 400 for an attached volume. Compute protects an attachment in progress."""

    def statuses() -> set[int]:
        path = f"/volumes/{one.volume}?force=true"
        return {
            one.request_status("DELETE", path, who=who),
            one.request_status("DELETE", f"{path}&cascade=true", who=who),
            one.request_status("POST", one.action, {"os-force_delete": {}}, who),
        }

    assert statuses() == {409}
    one.harness.run_until_idle()
    assert statuses() == {400}
    assert one.status == "in-use"


def test_client_cannot_change_pending_server_attachment(one: PendingAttachment) -> None:
    """A client cannot complete the attachment, reassign it or open its export."""
    before = one.harness.volumes.rows(attachments.TABLE)
    for request in (
        ("POST", one.action, {"os-attach": {"host_name": "mine", "mountpoint": "/dev/x"}}),
        ("POST", one.action, {"os-initialize_connection": {"connector": CONNECTOR}}),
        ("PUT", one.path, {"attachment": {"connector": CONNECTOR}}),
        ("POST", f"{one.path}/action", {"os-complete": None}),
    ):
        assert one.request_status(*request) == 409, request
    assert one.harness.volumes.rows(attachments.TABLE) == before


def test_server_attachment_is_protected_without_instance_id(one: PendingAttachment) -> None:
    """Compute's records decide, because clients can set `instance_uuid` freely."""
    one.harness.volumes.transact(
        lambda db: rows.update(db, attachments.TABLE, one.id, {"instance_id": None})
    )
    assert one.request_status("DELETE", one.path) == 409
