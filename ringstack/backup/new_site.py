"""The creation of a cloud on empty machines from a backup in the repository.

The new cloud has the original's ID, keys, database and shared settings. Its ring, its nodes and
their certificates are new, so it cannot connect to the original. Each step can be repeated.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import shutil
import stat
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from core.backup_status import UNCHECKED_RESTORE, backup_directory
from core.errors import Conflict, Refused, Unavailable
from core.format_record import installed_release, read_formats
from core.installation import IDENTITY, INITIAL_RECORD, Config, Installation
from core.real import RealEnv, make_directory, write_durably
from core.settings.backup import LOADING
from core.settings.shared import NODE_SETTINGS
from core.shared_format import check_release
from objectd import maintenance_wire, wire
from ring.build import build
from ring.epoch import Epoch
from ring.policy import Policy
from ring.store import RingStore
from ringstack.apid.services import COMPUTE
from ringstack.backup.lost_hosts import mark_hosts_lost
from ringstack.backup.preconditions import check_stopped
from ringstack.backup.stored_backup import StoredBackup
from ringstack.backup.without_ha import convert_snapshot
from ringstack.machine import init_data_dir, optional_services
from ringstack.noded.backup.create import copy_durably
from ringstack.noded.backup.recovery_key import mark_shown
from ringstack.settings.conversion import applied_values
from ringstack.settings.desired import DesiredSettings
from ringstack.settings.schema import SETTINGS
from store.backup.packs import Progress
from store.backup.restore import RingRestore
from store.cluster import Cluster
from store.connect import connect, ring_of
from store.repair.peers import call_for_body, call_with_timeout

MARKER = "new-site.json"  # In the backup directory, until the data is loaded.
# The token keys are omitted, because a token of the original must not work in a rehearsal.
CLOUD_FILES = (
    "keys/*",
    "policy/*",
    "backup/*.key",
    "federation.yaml",
    "secrets.json",
    INITIAL_RECORD,
    "disabled-*.projects",
    optional_services.RECORD,
)
OMITTED_FILES = ("keys/token/*", "policy/README")
# These shared settings would direct clients to the original.
SITE_SETTINGS = ("public_url", "public_object_url", "trusted_proxies", *NODE_SETTINGS)
CONNECT_TIMEOUT_S = 90.0


class Marker(msgspec.Struct, frozen=True):
    """The backup that is being restored, and the completed steps."""

    backup: str
    has_files: bool = False
    has_data: bool = False  # The devices may hold data, so the ring must not be replaced.


def read_marker(installation: Installation) -> Marker | None:
    """Return the marker of an unfinished restore, or None for an empty data directory.

    Raises:
        Conflict: The directory holds a cloud, or the remains of one.
    """
    path = backup_directory(installation) / MARKER
    if installation.exists and not (
        path.exists() and installation.config().backup.recovery == LOADING
    ):
        text = "already holds a cloud: restore on an empty machine, or choose another --data"
        raise Conflict("CloudExists", f"{installation.data} {text}")
    if path.exists():
        return msgspec.json.decode(path.read_bytes(), type=Marker)
    init_data_dir.check_never_ran(installation)
    remains = (
        installation.ring,
        installation.identity,
        installation.keys.parent,
        installation.database_file,
    )
    for leftover in filter(Path.exists, remains):
        raise Conflict("Leftovers", f"{leftover} belongs to another cloud: choose another --data")
    return None


def inherit_settings(desired: DesiredSettings, backup: StoredBackup) -> None:
    """Add the original's shared settings, unless the operator has given other values."""
    check_release(read_formats(backup.files), installed_release(), "this release")
    if desired.value("database"):
        text = "a restored cloud starts with SQLite: remove the setting `database`"
        raise Refused("NotSqlite", f"{text}, and run `ringstack ha enable` afterwards")
    original = applied_values(backup.files, backup.files.config())
    inherited = {
        key: value
        for key, value in original.items()
        if {key, key.partition(".")[0]}.isdisjoint(SITE_SETTINGS)
        and not desired.is_given(key)
        and value != SETTINGS[key].default
    }
    for key in desired.environment:  # Without these variables, the node could not start later.
        if key.startswith("backup."):
            inherited[key] = desired.value(key)
    without = {*original["without"], *desired.value("without")}
    if desired.is_given("without") and COMPUTE not in desired.value("without"):
        without.discard(COMPUTE)
    fixed = {"region": original["region"], "without": sorted(without)}
    desired.add_options(inherited | fixed)
    desired.options["backup.recovery"] = LOADING  # The file must not pass it on to a new cloud.
    desired.is_joining = True  # The storage policies are not those of a new cloud.


class NewSite:
    """The steps of the restore of `backup` into the data directory of the first node."""

    def __init__(self, installation: Installation, backup: StoredBackup) -> None:
        self._installation = installation
        self._backup = backup
        self._original = backup.files.config()
        self.marker = read_marker(installation) or Marker(backup.name)

    def _record(self, **steps: bool) -> None:
        self.marker = msgspec.structs.replace(self.marker, **steps)
        write_durably(
            backup_directory(self._installation) / MARKER, msgspec.json.encode(self.marker)
        )

    def create_node(self, config: Config, devices: tuple[str, ...]) -> None:
        """Create the data directory, with the settings from `inherit_settings`."""
        installation = self._installation
        for path in init_data_dir.device_paths(installation, devices):
            if (path / IDENTITY).exists():
                raise Conflict("DeviceInUse", f"{path} holds a cloud's data: use an empty device")
        self._record()
        for directory in (installation.ring, installation.identity):  # Of an interrupted attempt.
            shutil.rmtree(directory, ignore_errors=True)
        catalog = self._backup.rows("identity_endpoint")
        former = tuple(sorted({urlsplit(endpoint["url"]).netloc for endpoint in catalog}))
        config = msgspec.structs.replace(config, former=former)
        init_data_dir.create_data_dir(
            installation, config, devices, cloud_id=self._original.installation
        )

    def write_files(self) -> None:
        """Write the keys, the policies and the database, while the node is stopped."""
        installation, backup = self._installation, self._backup
        if installation.config().installation != self._original.installation:
            raise Conflict(
                "OtherCloud", f"{installation.data} holds another cloud: remove it first"
            )
        check_stopped(installation)
        shutil.rmtree(installation.keys.parent, ignore_errors=True)
        for source in filter(Path.is_file, sorted(backup.files.data.rglob("*"))):
            name = str(source.relative_to(backup.files.data))
            if _matches(name, CLOUD_FILES) and not _matches(name, OMITTED_FILES):
                make_directory((installation.data / name).parent)
                copy_durably(source, installation.data / name, stat.S_IMODE(source.stat().st_mode))
        database, manifest = backup.database.with_name("restored.sqlite"), backup.reader.manifest
        (convert_snapshot if self._original.database else shutil.copyfile)(
            backup.database, database
        )
        omitted = manifest.excluded_volumes if manifest.ranges else None
        mark_hosts_lost(database, f".lost-{manifest.epoch}", omitted)
        copy_durably(database, installation.database_file)
        mark_shown(installation)
        write_durably(backup_directory(installation) / UNCHECKED_RESTORE, b"")
        self._replace_ring()
        self._record(has_files=True)

    def _replace_ring(self) -> None:
        """Build a ring of all staged devices. No data has to move, because they are empty."""
        rings = RingStore(self._installation.ring)
        original = ring_of(self._backup.files)
        with rings.locked():
            draft, current = rings.draft(), ring_of(self._installation)
            if current.joint or rings.goal() is not None:
                raise Conflict("RingChanges", "a ring change is in progress: let it finish first")
            count = sum(device.weight > 0 for device in draft.devices)
            replicas = min(count, max(3, original.index_replicas))
            draft = dataclasses.replace(
                draft,
                settings=dataclasses.replace(draft.settings, index_replicas=replicas),
                policies=tuple(fitted_policy(policy, count) for policy in original.policies),
            )
            rings.write_draft(draft)
            if self.marker.has_files and draft.devices == current.devices:
                return
            # The request IDs in the records start with an epoch, and new requests must be later.
            number = max(current.number, self._backup.reader.manifest.epoch) + 1
            built = build(draft, None).epoch
            rings.publish(
                Epoch(
                    number,
                    built.settings,
                    devices=built.devices,
                    policies=built.policies,
                    tables=built.tables,
                )
            )

    async def load(self, progress: Progress) -> None:
        """Load all records and blobs into the running storage daemons.

        Raises:
            Full: The devices have too little space.
            Unavailable: A device or the repository does not respond.
        """
        backup = self._backup
        if not self.marker.has_data:
            self._replace_ring()
        with contextlib.closing(connect(self._installation, RealEnv())) as cluster:
            for policy in ring_of(backup.files).policies:
                if (new := cluster.policies[policy.id]) != policy:
                    layout = (
                        f"{new.replicas} copies" if new.replicas else f"{new.data}+{new.parity}"
                    )
                    backup.report(
                        f"storage policy {new.name} now uses {layout}, to fit the devices"
                    )
            await _wait_for_devices(cluster)
            await _confirm_empty(cluster)
            restore = RingRestore(backup.reader, cluster, progress, backup.on_damage)
            await restore.plan()
            self._record(has_data=True)
            await restore.load()


async def _wait_for_devices(cluster: Cluster) -> None:
    """Wait until every device serves with the current ring, or raise Unavailable."""
    for device in cluster.epoch.devices:
        target = cluster.placement.targets[device.id]
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                while True:
                    reply = await target.bulk.request(wire.GENERATION, device.id, b"")
                    if target.link.up and (reply.status, reply.epoch) == (
                        wire.OK,
                        cluster.epoch.number,
                    ):
                        break
                    await asyncio.sleep(0.05)
        except TimeoutError:
            text = f"device {device.id} does not respond: start the node {device.node}"
            raise Unavailable("NoAnswer", text) from None


async def _confirm_empty(cluster: Cluster) -> None:
    """Let the new devices vote. An empty device in a later ring epoch assumes that it lost data."""
    for target in cluster.placement.processes:
        for status in wire.decode_status(await call_for_body(target.link, wire.STATUS, 0, b"")):
            if status.doubt:
                head = wire.encode(maintenance_wire.Relearned(status.doubt))
                reply = await call_with_timeout(target.link, wire.RELEARNED, status.device, head)
                if reply.status not in {wire.OK, wire.REFUSED}:  # Repair may have been faster.
                    raise Unavailable("NotStored", f"device {status.device} cannot store its state")


def fitted_policy(policy: Policy, device_count: int) -> Policy:
    """Return a policy with the same ID and names that needs at most `device_count` devices."""
    if policy.width <= device_count:
        return policy
    defaults = init_data_dir.policies_for(device_count)
    layout = defaults[0] if policy.replicas else defaults[-1]
    return dataclasses.replace(
        layout, id=policy.id, name=policy.name, aliases=policy.aliases, is_default=policy.is_default
    )


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
