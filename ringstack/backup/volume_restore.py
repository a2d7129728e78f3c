"""The restore of a volume or a server into a running cloud, as a new resource.

The volume engine recovers a volume directly from the backup. The copy is then created through the
public APIs, so quotas and validation apply.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote

from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.service_token import ServiceIdentity, on_behalf
from core.env import Env
from core.errors import NotFound, Refused, RingstackError
from core.http.client import Client
from core.installation import Installation, local_url
from core.limits import MIB, STRIPE_BYTES
from core.real import RealEnv
from ringstack.backup.adopt import open_volumes, register_unmanaged
from ringstack.backup.stored_backup import StoredBackup
from store.backup.packs import Progress
from store.backup.reader import BackupReader
from store.log_objects import ACCOUNT, Objects, VolumeObject, volume_object
from store.record import ObjectName, StoredObject
from volume.context import create_context
from volume.contract import BLOCK_STORAGE, Volumes
from volume.keys import StoreKeys
from volume.manager import StoreVolumes
from volume.tuning import DEFAULT_TUNING

Row = dict[str, Any]
COMPUTE, PORTS, VOLUME = "/compute/v2.1", "/network/v2.0/ports", "/volume/v3"


class _BackupObjects:
    """The part of `Objects` that reads and snapshots need. A changed state stays in memory."""

    def __init__(self, reader: BackupReader) -> None:
        self._reader = reader
        self._swapped: dict[tuple[str, str], VolumeObject] = {}

    async def find(self, volume: str, name: str) -> VolumeObject:
        if (volume, name) in self._swapped:
            return self._swapped[volume, name]
        container = await self._reader.container(ACCOUNT, volume)
        record, inline = await self._reader.object(container, name)
        return volume_object(StoredObject(ObjectName(ACCOUNT, volume, name), record, inline, b""))

    async def swap(self, volume: str, name: str, body: bytes, tag: str) -> None:
        self._swapped[volume, name] = VolumeObject(volume, name, len(body), "state", tag, body)

    async def read(self, piece: VolumeObject, start: int, length: int) -> bytes:
        if piece.inline is not None:
            return piece.inline[start : start + length]
        parts = self._reader.body(piece.handle.record.manifest, start, length)
        return b"".join([part async for part in parts])

    def local_reader(self, _piece: VolumeObject) -> None:
        return None

    async def read_byte_ranges(
        self, ranges: Sequence[tuple[VolumeObject, int, int]]
    ) -> list[bytes]:
        return [await self.read(*byte_range) for byte_range in ranges]


def backup_volumes(env: Env, reader: BackupReader, keys: Path) -> Volumes:
    """Return the volumes of a backup, for snapshots and views. `keys` has the wrapping keys."""
    objects = cast("Objects", _BackupObjects(reader))
    return StoreVolumes(create_context(env, objects, StoreKeys(env, objects, keys), DEFAULT_TUNING))


class VolumeRestore:
    """The restore of volumes and servers for one project and user."""

    def __init__(
        self, installation: Installation, backup: StoredBackup, owner: Row, progress: Progress
    ) -> None:
        self._installation = installation
        self._backup = backup
        self._progress = progress
        self._owner = owner["project_id"], owner["user_id"]
        self._source = backup_volumes(RealEnv(), backup.reader, backup.files.volume_keys)

    async def _call(self, method: str, path: str, body: Row | None = None) -> Any:
        # The project may have lost its access to a network or a flavor since the backup.
        caller = on_behalf(*self._owner, is_admin=path.startswith(VOLUME))
        return await call_api(self._installation, caller, method, path, body)

    async def _exists(self, path: str) -> bool:
        with contextlib.suppress(NotFound):
            return bool(await self._call("GET", path))
        return False

    async def volume(self, row: Row, name: str) -> str:
        """Restore the volume of a database row without its snapshots, and return the new ID.

        Raises:
            Corrupt: The volume needs a damaged pack.
            Refused: The backup excludes the volume, or the API rejects it.
        """
        if row["engine_id"] in self._backup.reader.manifest.excluded_volumes:
            raise NotFound("Excluded", f"backup.exclude has omitted volume {row['id']}")
        engine_id = await self._copy_data(row["engine_id"], name)
        await register_unmanaged(self._installation, engine_id)
        fields = {
            "name": name,
            "description": row["description"],
            "bootable": bool(row["bootable"]),
        }
        fields |= {"host": self._installation.config().node, "ref": {"source-name": engine_id}}
        fields["metadata"] = json.loads(row["metadata"])
        if await self._exists(f"{VOLUME}/types/{row['volume_type_id']}"):
            fields["volume_type"] = row["volume_type_id"]
        try:
            created = await self._call("POST", f"{VOLUME}/os-volume-manage", {"volume": fields})
        except RingstackError as error:
            command = (
                f"volume create --host {fields['host']} --remote-source source-name={engine_id}"
            )
            text = f"The data is restored. To finish, run `openstack {command} NAME`"
            raise Refused(error.code, f"{error.message} {text}") from None
        volume_id: str = created["volume"]["id"]
        if properties := json.loads(row["image_metadata"] or "null"):
            action = {"os-set_image_metadata": {"metadata": properties}}
            await self._call("POST", f"{VOLUME}/volumes/{volume_id}/action", action)
        self._backup.report(f"restored volume {name} as {volume_id}")
        return volume_id

    async def _copy_data(self, source_id: str, name: str) -> str:
        new_id, info = str(uuid.uuid4()), await self._source.describe(source_id)
        await self._source.snapshot(source_id, new_id)
        async with contextlib.AsyncExitStack() as stack:
            view = await self._source.view(source_id, snapshot_id=new_id)
            stack.push_async_callback(view.close)
            volumes = (
                await stack.enter_async_context(open_volumes(self._installation))
            ).for_service(BLOCK_STORAGE)
            await volumes.create(
                new_id,
                info.size,
                policy=info.policy or None,
                encrypted=info.encrypted,
                retention_s=info.retention_s,
            )
            undo = await stack.enter_async_context(contextlib.AsyncExitStack())
            undo.push_async_callback(volumes.delete, new_id)
            disk = await volumes.attach(new_id, "restore")
            try:
                async for start, length, has_data in self._source.changes(source_id, None, new_id):
                    for offset in range(start, start + length, STRIPE_BYTES) if has_data else ():
                        self._progress(f"{name}: at {offset // MIB:,} of {info.size // MIB:,} MiB")
                        count = min(STRIPE_BYTES, start + length - offset)
                        await disk.write(offset, await view.read(offset, count))
                await disk.flush()
            finally:
                await disk.close()
            undo.pop_all()
        return new_id

    async def server(self, row: Row, name: str, flavor_id: str, network_ids: Sequence[str]) -> str:
        """Restore a server's disks as volumes, boot a new server from them, and return its ID.

        The user data is omitted, because cloud-init would run it again on the restored disks.
        """
        condition = (
            "server_id = :id AND volume_id IS NOT NULL AND source NOT IN ('rescue', 'replaced')"
        )
        disks = self._backup.rows("compute_disk", f"{condition} ORDER BY position", id=row["id"])
        if not disks:
            raise Refused("NoDisks", f"server {row['id']} has no disk in the cloud's storage")
        fields = {"name": name, "flavorRef": flavor_id or row["flavor_id"]}
        fields |= {
            "metadata": json.loads(row["metadata"]),
            "config_drive": bool(row["config_drive"]),
        }
        if not await self._exists(f"{COMPUTE}/flavors/{quote(fields['flavorRef'], safe='')}"):
            raise NotFound(
                "NoFlavor", f"there is no flavor {fields['flavorRef']}: pass --flavor ID"
            )
        if (key := row["key_name"]) and await self._exists(
            f"{COMPUTE}/os-keypairs/{quote(key, safe='')}"
        ):
            fields["key_name"] = key
        async with contextlib.AsyncExitStack() as undo:
            ports = []
            for port in [{"network_id": each} for each in network_ids] or self._ports_of(row):
                try:
                    ports.append((await self._call("POST", PORTS, {"port": port}))["port"]["id"])
                except Refused as error:
                    raise Refused(error.code, f"{error.message} Pass --network ID.") from None
                undo.push_async_callback(self._call, "DELETE", f"{PORTS}/{ports[-1]}")
            fields["networks"] = [{"port": port_id} for port_id in ports] or "none"
            fields["block_device_mapping_v2"] = mappings = list[Row]()
            for disk in disks:
                mappings.append(await self._disk(disk, name))
                path = f"{VOLUME}/volumes/{mappings[-1]['uuid']}"
                undo.push_async_callback(self._call, "DELETE", path)
            created = await self._call("POST", f"{COMPUTE}/servers", {"server": fields})
            undo.pop_all()
        return str(created["server"]["id"])

    def _ports_of(self, server: Row) -> list[Row]:
        ports = []
        for nic in self._backup.rows(
            "compute_nic", "server_id = :id ORDER BY position", id=server["id"]
        ):
            for port in self._backup.rows("network_port", "id = :id", id=nic["port_id"]):
                groups = self._backup.rows("network_port_group", "port_id = :id", id=port["id"])
                ports.append({"network_id": port["network_id"]})
                ports[-1]["security_groups"] = [group["group_id"] for group in groups]
                # Only the owner of a network may override its setting.
                network = self._backup.find("network_network", port["network_id"])
                if port["port_security_enabled"] != network["port_security_enabled"]:
                    ports[-1]["port_security_enabled"] = bool(port["port_security_enabled"])
        return ports

    async def _disk(self, disk: Row, server_name: str) -> Row:
        name = f"{server_name}-{disk['device'].removeprefix('/dev/')}"
        return {
            "uuid": await self.volume(self._backup.find("block_volume", disk["volume_id"]), name),
            "source_type": "volume",
            "destination_type": "volume",
            "boot_index": disk["boot_index"],
            "disk_bus": disk["bus"],
            "device_type": disk["kind"],
            "delete_on_termination": bool(disk["delete_with_server"]),
        }


async def call_api(
    installation: Installation, caller: Identity, method: str, path: str, body: Row | None = None
) -> Any:
    """Call an API of this node with a new token, and return the JSON response or raise Refused."""
    config, keyring = installation.config(), Keyring(installation.keys)
    keyring.load()
    headers = {"X-Auth-Token": ServiceIdentity(RealEnv(), keyring).issue(caller)}
    if path.startswith(COMPUTE):
        headers["OpenStack-API-Version"] = "compute 2.60"
    reply = await Client(local_url(config, config.api_port)).call(
        method, path, body, headers=headers
    )
    if reply.status >= 400:
        text = (
            f"{method} {path} returned {reply.status}: {reply.body[:500].decode(errors='replace')}."
        )
        raise (NotFound if reply.status == 404 else Refused)("ApiError", text)
    return json.loads(reply.body or b"null")
