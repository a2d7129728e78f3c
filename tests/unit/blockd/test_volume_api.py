"""Tests of the in-process volume API.

Other services call it in their own transaction, under block storage's policy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from blockd.db import job_queue
from blockd.volume_api import VolumeAPI, VolumeRequest
from core.api.context import RequestContext
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.errors import NotFound, Refused, Unavailable
from core.fair_lock import REQUESTER
from core.sql import rows
from core.sql.database import Connection
from tests.support.services.block_harness import PROJECTS, BlockStorageHarness

SERVERS = ("aaaaaaaa-0000-4000-8000-000000000001", "aaaaaaaa-0000-4000-8000-000000000002")
SMALL_VOLUME = VolumeRequest("made", 1)


class Aborted(Exception):
    """Simulated failure later in the caller's transaction."""


class Api:
    """Wrapper that calls VolumeAPI as Compute does, with one transaction per call."""

    def __init__(self, harness: BlockStorageHarness) -> None:
        self.harness = harness
        self.remote = VolumeAPI(harness.service)

    def context(self, caller: str) -> RequestContext:
        """Return a project member's context, or Compute's if `caller` is "service".

        The context's policy is not block storage's.
        """
        member_context = RequestContext(
            Policy((), Path("none.yaml")), on_behalf(PROJECTS["demo"], "u")
        )
        if caller == "service":
            return member_context.elevated(self.harness.service.policy)
        return RequestContext(Policy((), Path("none.yaml")), on_behalf(PROJECTS[caller], "u"))

    def all(self, work: Callable[[VolumeAPI, Connection], Awaitable[Any]]) -> Any:
        """Run several changes in one transaction."""

        async def run() -> Any:
            async with self.harness.database.write() as db:
                return await work(self.remote, db)

        return self.harness.run(run())

    def __call__(self, name: str, *given: Any, who: str = "") -> Any:
        """Call a VolumeAPI method, passing a context if a caller is named."""
        context = [self.context(who)] if who else []
        return self.all(lambda api, db: getattr(api, name)(db, *context, *given))

    def attach(self, volume: str, server: str, caller: str = "demo") -> str:
        """Attach a volume completely and return the attachment's ID."""
        attachment_id: str = self("attachment_create", volume, server, who=caller)
        self.harness.run_until_idle()
        export = self.harness.run(self.remote.open_export(attachment_id, "node1", "vdb"))
        assert (
            self("attachment_connected", attachment_id, "node1", "vdb", export)["attachment_id"]
            == attachment_id
        )
        self("attachment_complete", attachment_id)
        return attachment_id


@pytest.fixture
def api(harness: BlockStorageHarness) -> Api:
    """Return the API wrapper for the test's harness."""
    return Api(harness)


def test_volume_is_created_and_reserved_in_callers_transaction(api: Api) -> None:
    """Both roll back with the transaction. A volume can be reserved while creating."""

    async def make(volumes: VolumeAPI, db: Connection) -> tuple[str, str]:
        volume = await volumes.create(db, api.context("demo"), SMALL_VOLUME)
        return volume.id, await volumes.attachment_create(
            db, api.context("demo"), volume.id, SERVERS[0]
        )

    async def fail(volumes: VolumeAPI, db: Connection) -> None:
        await make(volumes, db)
        raise Aborted

    with pytest.raises(Aborted):
        api.all(fail)
    assert api.harness.call("GET", "/volumes").body["volumes"] == []
    volume, attachment_id = api.all(make)
    assert api.harness.run(_status(api, volume)) == "creating"
    with pytest.raises(Unavailable):
        api.harness.run(api.remote.open_export(attachment_id, "node1", "vdb"))
    with pytest.raises(Refused):
        api("attachment_create", volume, SERVERS[1], who="demo")
    api.harness.run_until_idle()
    assert api("volume", volume, who="demo").status == "reserved"
    export = api.harness.run(api.remote.open_export(attachment_id, "node1", "vdb"))
    info = api("attachment_connected", attachment_id, "node1", "vdb", export)
    assert (info["driver_volume_type"], info["volume_id"]) == ("nbd", volume)
    assert api("volume", volume, who="demo").status == "attaching"
    api("attachment_complete", attachment_id)
    assert api("volume", volume, who="demo").status == "in-use"
    api.harness.run(api.remote.close_export(attachment_id))
    api("attachment_delete", attachment_id)
    api("attachment_delete", attachment_id)
    api.harness.run(api.remote.close_export(attachment_id))
    assert api("volume", volume, who="demo").status == "available"
    assert api.harness.exports.open_exports == {}
    with pytest.raises(NotFound):
        api("attachment_complete", attachment_id)


async def _status(api: Api, volume: str) -> str:
    async with api.harness.database.read() as db:
        return (await api.remote.volume(db, api.context("demo"), volume)).status


def test_other_projects_resources_are_not_found(api: Api) -> None:
    """Block storage's policy applies regardless of which service forwards the caller."""
    volume = api("create", SMALL_VOLUME, who="demo").id
    snapshot = api.harness.create("volume", size=1)["id"]
    snapshot = api.harness.create("snapshot", volume_id=snapshot)["id"]
    for name, arguments in (
        ("volume", (volume,)),
        ("snapshot", (snapshot,)),
        ("attachment_create", (volume, SERVERS[0])),
        ("snapshot_create", (volume, "x")),
        ("reimage", (volume, "x")),
    ):
        with pytest.raises(NotFound):
            api(name, *arguments, who="other")
        with pytest.raises((NotFound, Refused)):
            api(name, "nothing", *arguments[1:], who="demo")
    api("snapshot_delete", snapshot, who="other")
    api("delete", volume, who="other")
    api.harness.run_until_idle()
    assert api("volume", volume, who="demo").status == "available"
    assert api("snapshot", snapshot, who="demo").status == "available"


def test_delete_skips_volumes_that_are_still_referenced(api: Api) -> None:
    """Volumes with snapshots, attachments or another owner are kept."""
    with_snapshot = api.harness.create("volume", size=1)["id"]
    snapshot = api("snapshot_create", with_snapshot, "before the upgrade", who="demo")
    attached = api.harness.create("volume", size=1)["id"]
    api.attach(attached, SERVERS[0])
    foreign = api.harness.create("volume", size=1, who="other")["id"]
    still_creating = api("create", SMALL_VOLUME, who="demo").id
    for volume in (with_snapshot, attached, foreign, still_creating, still_creating, "nothing"):
        api("delete", volume, who="demo")
    api.harness.run_until_idle()
    assert api("snapshot", snapshot.id, who="demo").status == "available"
    assert api.harness.status("volume", with_snapshot) == "available"
    assert api.harness.status("volume", attached) == "in-use"
    assert api.harness.status("volume", foreign) == "available"
    assert api.harness.status("volume", still_creating) == "gone"
    api("snapshot_delete", snapshot.id, who="demo")
    api("snapshot_delete", snapshot.id, who="demo")
    api.harness.run_until_idle()
    api("delete", with_snapshot, who="demo")
    api.harness.run_until_idle()
    assert api.harness.status("volume", with_snapshot) == "gone"
    assert with_snapshot not in api.harness.volumes._volumes


@pytest.mark.parametrize("then", ["nothing", "snapshot", "used"])
@pytest.mark.parametrize("busy", ["backup", "upload", "extend", "snapshot going"])
def test_deleting_a_busy_volume_waits_for_its_operation(api: Api, busy: str, then: str) -> None:
    """References are then rechecked, so a volume that was used meanwhile is kept."""
    harness = api.harness
    volume = harness.create("volume", size=1)["id"]
    snapshot = (
        harness.create("snapshot", volume_id=volume)["id"] if busy == "snapshot going" else ""
    )
    action = f"/volumes/{volume}/action"
    requests_by_case: dict[str, tuple[str, str, object]] = {
        "backup": ("POST", "/backups", {"backup": {"volume_id": volume}}),
        "upload": ("POST", action, {"os-volume_upload_image": {"image_name": "i"}}),
        "extend": ("POST", action, {"os-extend": {"new_size": 2}}),
        "snapshot going": ("DELETE", f"/snapshots/{snapshot}", None),
    }
    harness.settles = False
    assert harness.call(*requests_by_case[busy]).status == 202
    # Postpone the deletion, so that it is not retried while a slow machine still runs the
    # operation.
    harness.env.advance(120)
    api("delete", volume, who="demo")
    harness.env.advance(-120)
    harness.run_until_idle()
    if then == "snapshot":
        harness.create("snapshot", volume_id=volume)
    elif then == "used":
        api("attachment_delete", api.attach(volume, SERVERS[0]))
    harness.env.advance(130)
    harness.run_until_idle()
    assert harness.status("volume", volume) == ("gone" if then == "nothing" else "available")
    assert harness.call("GET", "/messages").body["messages"] == []
    assert api.all(lambda _, db: job_queue.pending(db)) == 0


def test_quotas_apply_to_projects_but_not_to_the_service(api: Api) -> None:
    """A project over quota gets `OverQuota` immediately."""
    quota = {"quota_set": {"volumes": 1, "snapshots": 0}}
    path = f"/os-quota-sets/{PROJECTS['demo']}"
    assert api.harness.admin("PUT", path, quota).status == 200
    volume = api("create", SMALL_VOLUME, who="demo").id
    api.harness.run_until_idle()
    for name, arguments in (("create", (SMALL_VOLUME,)), ("snapshot_create", (volume, "x"))):
        with pytest.raises(Refused) as refused:
            api(name, *arguments, who="demo")
        assert refused.value.code == "OverQuota"
        assert api(name, *arguments, who="service").status == "creating"


def test_service_jobs_are_queued_under_the_requesting_project(api: Api) -> None:
    """One project's many service-owned server disks must not delay other projects."""
    REQUESTER.set("crowd")
    api("create", SMALL_VOLUME, who="service")
    jobs = api.all(lambda _, db: rows.fetch_all(db, sa.select(job_queue.TABLE.c.project_id)))
    assert jobs == [{"project_id": "crowd"}]


def test_create_from_image_or_snapshot_and_reimage(api: Api) -> None:
    """A reserved volume can be reimaged, but only until a host has connected to it."""
    image = api.harness.images.add(b"bootable")
    root_volume = api("create", VolumeRequest("root", 1, image_id=image), who="demo")
    assert root_volume.bootable
    assert root_volume.image_properties["image_id"] == image
    api.harness.run_until_idle()
    assert api.harness.read(root_volume.id, 0, 8) == b"bootable"
    snapshot = api("snapshot_create", root_volume.id, "x", who="demo")
    api.harness.run_until_idle()
    copy = api("create", VolumeRequest("copy", 2, snapshot_id=snapshot.id), who="demo").id
    api.harness.run_until_idle()
    assert api.harness.read(copy, 0, 8) == b"bootable"
    api.harness.write(copy, 0, b"old data")
    attachment_id = api("attachment_create", copy, SERVERS[0], who="demo")
    api("reimage", copy, image, who="demo")
    assert api("volume", copy, who="demo").status == "downloading"
    api.harness.run_until_idle()
    assert api("volume", copy, who="demo").status == "reserved"
    export = api.harness.run(api.remote.open_export(attachment_id, "node1", "vda"))
    assert api.harness.read(export["engine_id"], 0, 8) == b"bootable"
    api("attachment_connected", attachment_id, "node1", "vda", export)
    with pytest.raises(Refused):
        api("reimage", copy, image, who="demo")
