"""The volume transfer APIs, `/os-volume-transfer` and `/volume-transfers` (3.55).

Any project that presents the auth key can accept a transfer.

Only a salted digest of the key is stored, and keys are compared in constant time.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Sequence
from functools import partial
from typing import Required, TypedDict

from blockd.access import caller_project_id, get_authorized_row
from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_project_page, list_response
from blockd.api.paths import links
from blockd.db import quotas, references, snapshots, volumes
from blockd.fault import resource_not_found
from blockd.schemas import RequiredText, stripped
from blockd.service import Service
from blockd.states import VolumeEvent
from blockd.tables import transfer
from blockd.tables.snapshot import SnapshotRow
from blockd.tables.transfer import TransferRow
from blockd.tables.volume import VolumeRow
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.fields import Flag, ShortText, Uuid
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import Page
from core.sql.table import Partial
from core.timestamps import format_naive

TABLE = transfer.transfer
LEGACY_PATH, CURRENT_PATH = "os-volume-transfer", "volume-transfers"
KEY_BYTES = 16


@closed
class NewTransfer(TypedDict, total=False):
    """The attributes of a new transfer."""

    volume_id: Required[Uuid]
    name: ShortText | None
    no_snapshots: Flag


CREATE_BODY = wrapped("transfer", NewTransfer)


@closed
class Acceptance(TypedDict):
    """The key that authorizes a project to accept a transfer."""

    auth_key: RequiredText


ACCEPT_BODY = wrapped("accept", Acceptance)
LISTING = Listing(
    TABLE,
    by_name(TABLE.c.volume_id, TABLE.c.name),
    by_name(TABLE.c.id, TABLE.c.name, created_at=TABLE.c.created_us),
    counts=True,
)


def digest(salt: str, key: str) -> str:
    """Return the salted SHA-256 digest that is stored for an auth key."""
    return hashlib.sha256(f"{salt}/{key}".encode()).hexdigest()


def format_summary(call: ApiRequest, row: TransferRow, path: str) -> JsonObject:
    """Format the transfer summary used in lists and in the accept response."""
    return {
        "id": row["id"],
        "volume_id": row["volume_id"],
        "name": row["name"],
        "links": links(call, path, row["id"]),
    }


def format_transfer(call: ApiRequest, row: TransferRow, path: str) -> JsonObject:
    """Format a transfer in detail."""
    body = {**format_summary(call, row, path), "created_at": format_naive(row["created_us"])}
    if path == CURRENT_PATH and call.microversion >= (3, 55):
        body["no_snapshots"] = row["no_snapshots"]
    if call.microversion >= (3, 57):
        body["source_project_id"] = row["project_id"]
        body["destination_project_id"] = row["destination_project_id"]
        body["accepted"] = row["accepted"]
    return body


def check_not_in_group_snapshot(snapshot_rows: Sequence[SnapshotRow]) -> None:
    """Raise a 400 Fault if a snapshot of the volume to transfer belongs to a group snapshot.

    The group snapshot would stay in the old project. Deleting it there would delete a snapshot that
    now belongs to the new project.
    """
    for snapshot_row in snapshot_rows:
        if snapshot_row["group_snapshot_id"] is not None:
            raise bad_request(
                f"Snapshot {snapshot_row['id']} belongs to group snapshot "
                f"{snapshot_row['group_snapshot_id']}: delete the group snapshot first."
            )


class Transfers(Handlers):
    """Handlers for volume transfers at one of the two API paths."""

    def __init__(self, service: Service, path: str) -> None:
        super().__init__(service)
        self._path = path

    def routes(self) -> list[Route]:
        collection_path = f"/{self._path}"
        item_path = f"{collection_path}/{{transfer_id}}"
        route = partial(Route, since=(3, 55) if self._path == CURRENT_PATH else (3, 0))
        accept = "volume:accept_transfer"
        return [
            route("GET", collection_path, "volume:get_all_transfers", self.list),
            route("GET", f"{collection_path}/detail", "volume:get_all_transfers", self.detail),
            route("POST", collection_path, "volume:create_transfer", self.create, 202, CREATE_BODY),
            route("GET", item_path, "volume:get_transfer", self.show),
            route("DELETE", item_path, "volume:delete_transfer", self.delete, 202),
            route("POST", f"{item_path}/accept", accept, self.accept, 202, ACCEPT_BODY),
        ]

    async def _row(self, db: Connection, call: ApiRequest) -> TransferRow:
        return await get_authorized_row(db, call, TABLE, call.variables["transfer_id"], "Transfer")

    async def _page(self, db: Connection, call: ApiRequest) -> Page[TransferRow]:
        return await fetch_project_page(db, call, LISTING, TABLE.c.accepted.is_(False))

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the pending transfers of a project."""
        async with self._database.read() as db:
            page = await self._page(db, call)
        return list_response(
            call, "transfers", page, [format_summary(call, row, self._path) for row in page.rows]
        )

    async def detail(self, call: ApiRequest) -> JsonObject:
        """List the pending transfers in detail."""
        async with self._database.read() as db:
            page = await self._page(db, call)
        return list_response(
            call, "transfers", page, [format_transfer(call, row, self._path) for row in page.rows]
        )

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show a transfer."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        return {"transfer": format_transfer(call, row, self._path)}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create a transfer. The auth key is returned only in this response."""
        body = call.body_as(NewTransfer)
        if "no_snapshots" in body and self._path == LEGACY_PATH:
            raise bad_request(
                "Additional properties are not allowed ('no_snapshots' was unexpected)"
            )
        key = self._service.env.random_bytes(KEY_BYTES).hex()
        salt = self._service.env.random_bytes(8).hex()
        async with self._database.write() as db:
            volume = await get_authorized_row(db, call, volumes.TABLE, body["volume_id"], "Volume")
            if volume["encrypted"] and call.microversion < (3, 70):
                raise bad_request(
                    "Transferring encrypted volumes requires microversion 3.70 or later."
                )
            if volume["group_id"] is not None:
                raise bad_request("A volume in a group cannot be transferred.")
            if await volumes.get_attachments(db, volume["id"]):
                raise bad_request(f"Volume {volume['id']} is being attached.")
            await references.check_can_leave_project(db, volume)
            no_snapshots = body.get("no_snapshots", False) or call.microversion < (3, 55)
            snapshot_rows = await volumes.get_snapshots(db, volume["id"])
            check_not_in_group_snapshot(snapshot_rows)
            for snapshot_row in snapshot_rows:
                if not no_snapshots and snapshot_row["status"] != "available":
                    raise bad_request(f"Snapshot {snapshot_row['id']} is {snapshot_row['status']}.")
            row: TransferRow = {
                "id": self._service.new_id(),
                "volume_id": volume["id"],
                "project_id": volume["project_id"],
                "name": stripped(body.get("name")),
                "salt": salt,
                "key_digest": digest(salt, key),
                "no_snapshots": no_snapshots,
                "destination_project_id": None,
                "accepted": False,
                "created_us": self._service.now_us(),
                "user_id": call.identity.user_id,
            }
            await volumes.begin(db, self._service, volume, VolumeEvent.BEGIN_TRANSFER)
            await rows.insert(db, TABLE, row)
        return {"transfer": {**format_transfer(call, row, self._path), "auth_key": key}}

    async def delete(self, call: ApiRequest) -> None:
        """Cancel a transfer."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            if not row["accepted"]:
                await volumes.transition(
                    db, self._service, row["volume_id"], VolumeEvent.END_TRANSFER
                )
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def accept(self, call: ApiRequest) -> JsonObject:
        """Accept a transfer, subject to the quota of the accepting project."""
        project_id = caller_project_id(call)
        call.allow(of={"project_id": project_id})
        call.not_found_is_public = True
        name, key = call.variables["transfer_id"], call.body_as(Acceptance)["auth_key"]
        async with self._database.write() as db:
            row = await rows.by_id(db, TABLE, name)
            if row is None or row["accepted"]:
                raise resource_not_found("Transfer", name[:80])
            if not hmac.compare_digest(digest(row["salt"], key), row["key_digest"]):
                raise bad_request(f"Attempt to transfer {row['id']} with invalid auth key.")
            if not await self._service.is_owner_active(db, row["project_id"], row["user_id"]):
                raise forbidden(
                    f"The creator of transfer {row['id']} no longer has access to the volume. A "
                    "member of the volume's project must create a new transfer."
                )
            volume = await volumes.get(db, row["volume_id"])
            await self._change_owner(db, call, volume, row)
            changes: Partial[TransferRow] = {"accepted": True, "destination_project_id": project_id}
            await rows.update(db, TABLE, row["id"], changes)
        return {"transfer": format_summary(call, row, self._path)}

    async def _change_owner(
        self, db: Connection, call: ApiRequest, volume: VolumeRow, row: TransferRow
    ) -> None:
        project_id, user_id = caller_project_id(call), call.identity.user_id
        snapshot_rows = await volumes.get_snapshots(db, volume["id"])
        check_not_in_group_snapshot(snapshot_rows)
        if row["no_snapshots"] and snapshot_rows:
            raise bad_request("The volume has snapshots, which are not included in the transfer.")
        await references.check_can_leave_project(db, volume)
        type_name = (await quotas.type_names(db)).get(volume["volume_type_id"], "")
        size = volume["size"] + sum(snapshot_row["size"] for snapshot_row in snapshot_rows)
        quota_deltas = {"volumes": 1, "gigabytes": size, "snapshots": len(snapshot_rows)}
        if project_id != volume["project_id"]:
            await quotas.check(db, project_id, quota_deltas, type_name)
        await volumes.begin(
            db,
            self._service,
            volume,
            VolumeEvent.END_TRANSFER,
            project_id=project_id,
            user_id=user_id,
            owned_us=self._service.now_us(),
        )
        for snapshot_row in snapshot_rows:
            await snapshots.update(
                db, self._service, snapshot_row["id"], project_id=project_id, user_id=user_id
            )
