"""Other services of the cloud use volumes inside their own transaction, under block storage's own rules."""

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
from core.sql import rows
from core.sql.database import Connection
from core.sql.fair_lock import ASKER
from tests.support.block_harness import PROJECTS, BlockStorageHarness

SERVERS = ("aaaaaaaa-0000-4000-8000-000000000001", "aaaaaaaa-0000-4000-8000-000000000002")
SMALL = VolumeRequest("made", 1)


class Aborted(Exception):
    """The rest of the caller's transaction fails."""


class Api:
    """Block storage as Compute has it: one transaction for each call here."""

    def __init__(self, site: BlockStorageHarness) -> None:
        self.site = site
        self.remote = VolumeAPI(site.service)

    def context(self, who: str) -> RequestContext:
        """A member of a project, or (`service`) Compute itself, under a policy that is not block storage's."""
        own = RequestContext(Policy((), Path("none.yaml")), on_behalf(PROJECTS["demo"], "u"))
        if who == "service":
            return own.elevated(self.site.service.policy)
        return RequestContext(Policy((), Path("none.yaml")), on_behalf(PROJECTS[who], "u"))

    def all(self, work: Callable[[VolumeAPI, Connection], Awaitable[Any]]) -> Any:
        """Several changes at once."""

        async def run() -> Any:
            async with self.site.database.write() as db:
                return await work(self.remote, db)

        return self.site.run(run())

    def __call__(self, name: str, *given: Any, who: str = "") -> Any:
        """One function, with a caller if it takes one."""
        context = [self.context(who)] if who else []
        return self.all(lambda api, db: getattr(api, name)(db, *context, *given))

    def attach(self, volume: str, server: str, who: str = "demo") -> str:
        """To the end; the attachment's id."""
        name: str = self("attachment_create", volume, server, who=who)
        self.site.settle()
        export = self.site.run(self.remote.open_export(name, "node1", "vdb"))
        assert self("attachment_connected", name, "node1", "vdb", export)["attachment_id"] == name
        self("attachment_complete", name)
        return name


@pytest.fixture
def api(site: BlockStorageHarness) -> Api:
    """Over a site."""
    return Api(site)


def test_a_volume_is_made_and_reserved_in_the_callers_transaction(api: Api) -> None:
    """It comes with that or not at all, is a server's before it is made, and in use when the machine has it."""

    async def make(volumes: VolumeAPI, db: Connection) -> tuple[str, str]:
        volume = await volumes.create(db, api.context("demo"), SMALL)
        return volume.id, await volumes.attachment_create(
            db, api.context("demo"), volume.id, SERVERS[0]
        )

    async def fail(volumes: VolumeAPI, db: Connection) -> None:
        await make(volumes, db)
        raise Aborted

    with pytest.raises(Aborted):
        api.all(fail)
    assert api.site.call("GET", "/volumes").body["volumes"] == []
    volume, name = api.all(make)
    assert api.site.run(_status(api, volume)) == "creating"
    with pytest.raises(Unavailable):
        api.site.run(api.remote.open_export(name, "node1", "vdb"))
    with pytest.raises(Refused):
        api("attachment_create", volume, SERVERS[1], who="demo")
    api.site.settle()
    assert api("volume", volume, who="demo").status == "reserved"
    export = api.site.run(api.remote.open_export(name, "node1", "vdb"))
    info = api("attachment_connected", name, "node1", "vdb", export)
    assert (info["driver_volume_type"], info["volume_id"]) == ("nbd", volume)
    assert api("volume", volume, who="demo").status == "attaching"
    api("attachment_complete", name)
    assert api("volume", volume, who="demo").status == "in-use"
    api.site.run(api.remote.close_export(name))
    api("attachment_delete", name)
    api("attachment_delete", name)
    api.site.run(api.remote.close_export(name))
    assert api("volume", volume, who="demo").status == "available"
    assert api.site.exports.open_ones == {}
    with pytest.raises(NotFound):
        api("attachment_complete", name)


async def _status(api: Api, volume: str) -> str:
    async with api.site.database.read() as db:
        return (await api.remote.volume(db, api.context("demo"), volume)).status


def test_what_is_not_the_callers_is_not_there(api: Api) -> None:
    """Block storage's own rules hold, whoever hands the caller on."""
    volume = api("create", SMALL, who="demo").id
    pin = api.site.make("volume", size=1)["id"]
    pin = api.site.make("snapshot", volume_id=pin)["id"]
    for name, given in (
        ("volume", (volume,)),
        ("snapshot", (pin,)),
        ("attachment_create", (volume, SERVERS[0])),
        ("snapshot_create", (volume, "x")),
        ("reimage", (volume, "x")),
    ):
        with pytest.raises(NotFound):
            api(name, *given, who="other")
        with pytest.raises((NotFound, Refused)):
            api(name, "nothing", *given[1:], who="demo")
    api("snapshot_delete", pin, who="other")
    api("delete", volume, who="other")
    api.site.settle()
    assert api("volume", volume, who="demo").status == "available"
    assert api("snapshot", pin, who="demo").status == "available"


def test_what_anybody_names_stays(api: Api) -> None:
    """A volume with snapshots, one that somebody has attached, one of another project by now; what nobody names goes."""
    kept = api.site.make("volume", size=1)["id"]
    pin = api("snapshot_create", kept, "before the upgrade", who="demo")
    held = api.site.make("volume", size=1)["id"]
    api.attach(held, SERVERS[0])
    given = api.site.make("volume", size=1, who="other")["id"]
    unmade = api("create", SMALL, who="demo").id
    for volume in (kept, held, given, unmade, unmade, "nothing"):
        api("delete", volume, who="demo")
    api.site.settle()
    assert api("snapshot", pin.id, who="demo").status == "available"
    assert api.site.status("volume", kept) == "available"
    assert api.site.status("volume", held) == "in-use"
    assert api.site.status("volume", given) == "available"
    assert api.site.status("volume", unmade) == "gone"
    api("snapshot_delete", pin.id, who="demo")
    api("snapshot_delete", pin.id, who="demo")
    api.site.settle()
    api("delete", kept, who="demo")
    api.site.settle()
    assert api.site.status("volume", kept) == "gone"
    assert kept not in api.site.volumes._volumes


@pytest.mark.parametrize("then", ["nothing", "snapshot", "used"])
@pytest.mark.parametrize("busy", ["backup", "upload", "extend", "snapshot going"])
def test_a_volume_that_is_busy_goes_when_that_is_over(api: Api, busy: str, then: str) -> None:
    """What was promised of it is made first. Who names it is asked again then: one that its user has taken up meanwhile stays."""
    site = api.site
    volume = site.make("volume", size=1)["id"]
    pin = site.make("snapshot", volume_id=volume)["id"] if busy == "snapshot going" else ""
    action = f"/volumes/{volume}/action"
    asked: dict[str, tuple[str, str, object]] = {
        "backup": ("POST", "/backups", {"backup": {"volume_id": volume}}),
        "upload": ("POST", action, {"os-volume_upload_image": {"image_name": "i"}}),
        "extend": ("POST", action, {"os-extend": {"new_size": 2}}),
        "snapshot going": ("DELETE", f"/snapshots/{pin}", None),
    }
    site.settles = False
    assert site.call(*asked[busy]).status == 202
    site.env.advance(120)  # so it is not asked again while a slow machine is still at the work
    api("delete", volume, who="demo")
    site.env.advance(-120)
    site.settle()
    if then == "snapshot":
        site.make("snapshot", volume_id=volume)
    elif then == "used":
        api("attachment_delete", api.attach(volume, SERVERS[0]))
    site.env.advance(130)
    site.settle()
    assert site.status("volume", volume) == ("gone" if then == "nothing" else "available")
    assert site.call("GET", "/messages").body["messages"] == []
    assert api.all(lambda _, db: job_queue.pending(db)) == 0


def test_quotas_hold_for_projects_and_not_for_the_service(api: Api) -> None:
    """`OverQuota`, at once."""
    quota = {"quota_set": {"volumes": 1, "snapshots": 0}}
    path = f"/os-quota-sets/{PROJECTS['demo']}"
    assert api.site.admin("PUT", path, quota).status == 200
    volume = api("create", SMALL, who="demo").id
    api.site.settle()
    for name, given in (("create", (SMALL,)), ("snapshot_create", (volume, "x"))):
        with pytest.raises(Refused) as refused:
            api(name, *given, who="demo")
        assert refused.value.code == "OverQuota"
        assert api(name, *given, who="service").status == "creating"


def test_what_is_made_for_a_project_waits_among_its_own_jobs(api: Api) -> None:
    """Disks of many servers of one project are the service's, and keep no other project's waiting."""
    ASKER.set("crowd")
    api("create", SMALL, who="service")
    jobs = api.all(lambda _, db: rows.fetch_all(db, sa.select(job_queue.TABLE.c.project_id)))
    assert jobs == [{"project_id": "crowd"}]


def test_a_volume_of_an_image_and_of_a_snapshot(api: Api) -> None:
    """By jobs of the same transaction; a server may hold a volume that is given an image, as long as no host has it."""
    image = api.site.images.add(b"bootable")
    made = api("create", VolumeRequest("root", 1, image_id=image), who="demo")
    assert made.bootable
    assert made.image_properties["image_id"] == image
    api.site.settle()
    assert api.site.read(made.id, 0, 8) == b"bootable"
    pin = api("snapshot_create", made.id, "x", who="demo")
    api.site.settle()
    copy = api("create", VolumeRequest("copy", 2, snapshot_id=pin.id), who="demo").id
    api.site.settle()
    assert api.site.read(copy, 0, 8) == b"bootable"
    api.site.write(copy, 0, b"old data")
    name = api("attachment_create", copy, SERVERS[0], who="demo")
    api("reimage", copy, image, who="demo")
    assert api("volume", copy, who="demo").status == "downloading"
    api.site.settle()
    assert api("volume", copy, who="demo").status == "reserved"
    export = api.site.run(api.remote.open_export(name, "node1", "vda"))
    assert api.site.read(export["engine_id"], 0, 8) == b"bootable"
    api("attachment_connected", name, "node1", "vda", export)
    with pytest.raises(Refused):
        api("reimage", copy, image, who="demo")
