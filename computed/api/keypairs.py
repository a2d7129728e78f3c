"""`/os-keypairs`: SSH keys and certificates of a user, given or made here (until 2.91)."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import sqlalchemy as sa

from computed.api import listing
from computed.api.paths import both
from computed.api.schemas import name as name_shape
from computed.api.schemas import one
from computed.db import hosts, quotas
from computed.guest import keypairs
from computed.service import Service
from computed.tables import flavor as tables
from computed.times import precise
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict
from core.api.route import Route
from core.api.schema import ObjectSchema, choice, text
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = tables.keypair
SSH = "ssh"
RULE = "os_compute_api:os-keypairs"
CREATE = one(
    "keypair",
    ObjectSchema(
        {
            "name": name_shape,
            "public_key": text(),
            "type": choice(SSH, "x509"),
            "user_id": text(1, 255),
        },
        ["name"],
        more=False,
    ),
)
OLD_NAME = text(1, 255, pattern=r"[a-zA-Z0-9 _-]*")
NEW_NAME = text(1, 255, pattern=r"[a-zA-Z0-9 _@.-]*")


def brief(call: ApiRequest, row: Row) -> dict[str, Any]:
    """A key pair without times."""
    body: dict[str, Any] = {
        "name": row["name"],
        "public_key": row["public_key"],
        "fingerprint": row["fingerprint"],
    }
    if call.microversion >= (2, 2):
        body["type"] = row["type"]
    return body


class Keypairs:
    """Operations on key pairs."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        """What is served."""
        top, single = "/os-keypairs", "/os-keypairs/{keypair_name}"
        return both(
            [
                Route("GET", top, f"{RULE}:index", self.list),
                Route("POST", top, f"{RULE}:create", self.create, 200, CREATE),
                Route("GET", single, f"{RULE}:show", self.show),
                Route("DELETE", single, f"{RULE}:delete", self.delete, 202),
            ]
        )

    def _user(self, call: ApiRequest, given: str | None) -> str:
        """Whose key pairs: an administrator may name a user (2.10)."""
        user_id = given if given and call.microversion >= (2, 10) else call.identity.user_id
        call.allow(of={"user_id": user_id, "project_id": call.identity.project_id})
        return user_id

    async def _row(self, db: Connection, call: ApiRequest) -> Row:
        user_id = self._user(call, call.query.get("user_id"))
        found = call.variables["keypair_name"]
        same = (TABLE.c.user_id == user_id, TABLE.c.name == found)
        row = await rows.fetch_one(db, sa.select(TABLE).where(*same))
        if row is None:
            raise Fault(404, f"Keypair {found[:80]} not found for user {user_id}")
        return row

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """All of a user."""
        user_id = self._user(call, call.query.get("user_id"))
        statement = sa.select(TABLE).where(TABLE.c.user_id == user_id).order_by(TABLE.c.name)
        async with self._database.read() as db:
            held = await rows.fetch_all(db, statement)
        found = listing.Page(held, more=False)
        if call.microversion >= (2, 35):
            found = listing.cut(call, held, "name")
        shown = [{"keypair": brief(call, row)} for row in found.rows]
        body: dict[str, Any] = {"keypairs": shown}
        if call.microversion >= (2, 35):
            body |= listing.next_link(call, "keypairs_links", found, "name")
        return body

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Take a public key, or make a pair."""
        given = call.part("keypair")
        user_id = self._user(call, given.get("user_id"))
        self._check(call, given)
        private, public = "", given.get("public_key")
        kind = given.get("type", SSH)
        if public is None:
            pair = await self._service.env.offload(self._maker(kind, user_id))
            public, private = pair.public, pair.private
        read = keypairs.fingerprint_of if kind == SSH else keypairs.fingerprint_of_certificate
        fingerprint = read(public)
        async with self._database.write() as db:
            limits = await quotas.limits_of(db, call.identity.project_id)
            if 0 <= limits["key_pairs"] <= await quotas.keypairs_of(db, user_id):
                raise Fault(403, "Quota exceeded, too many key pairs.")
            same = (TABLE.c.user_id == user_id, TABLE.c.name == given["name"])
            if await rows.count(db, TABLE, *same):
                raise conflict(f"Key pair '{given['name']}' already exists.")
            row = {
                "id": self._service.new_id(),
                "number": await hosts.next_number(db, TABLE),
                "user_id": user_id,
                "name": given["name"],
                "type": kind,
                "public_key": public,
                "fingerprint": fingerprint,
                "created_us": self._service.now_us(),
            }
            await rows.insert(db, TABLE, row)
        body = {**brief(call, row), "user_id": user_id}
        if private:
            body["private_key"] = private
        return ApiResponse({"keypair": body}, 201 if call.microversion >= (2, 2) else 200)

    def _maker(self, kind: str, user_id: str) -> Callable[[], keypairs.Pair]:
        if kind == SSH:
            return keypairs.generate
        now = datetime.fromtimestamp(self._service.now_us() // 1_000_000, UTC)
        return lambda: keypairs.generate_certificate(user_id, now)

    def _check(self, call: ApiRequest, given: Row) -> None:
        version = call.microversion
        if "type" in given and version < (2, 2):
            raise bad_request("Additional properties are not allowed ('type' was unexpected)")
        if "user_id" in given and version < (2, 10):
            raise bad_request("Additional properties are not allowed ('user_id' was unexpected)")
        if given["name"] != given["name"].strip():
            raise bad_request("Invalid input for field 'name': it has blanks at its ends")
        (NEW_NAME if version >= (2, 92) else OLD_NAME)(given["name"], "name")
        if version >= (2, 92) and "public_key" not in given:
            raise bad_request("'public_key' is a required property")

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Show one."""
        async with self._database.read() as db:
            row = await self._row(db, call)
        body = {
            **brief(call, row),
            "user_id": row["user_id"],
            "id": row["number"],
            "created_at": precise(row["created_us"]),
            "updated_at": None,
            "deleted": False,
            "deleted_at": None,
        }
        return {"keypair": body}

    async def delete(self, call: ApiRequest) -> ApiResponse:
        """Remove one; servers keep the public key."""
        async with self._database.write() as db:
            row = await self._row(db, call)
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])
        return ApiResponse(None, 204 if call.microversion >= (2, 2) else 202)
