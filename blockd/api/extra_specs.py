"""The `/types/{id}/extra_specs` and `/types/{id}/encryption` APIs."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from blockd.api.handlers import TypeHandlers
from blockd.api.volume_types import visible_extra_specs
from blockd.db import volume_types
from blockd.schemas import Specs
from blockd.tables.volume_type import Encryption, VolumeTypeRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.fields import Integer, ShortText
from core.api.route import Route
from core.api.validation import between, closed, wrapped
from core.json_types import JsonObject
from core.sql.database import Connection

RULE = "volume_extension:types_extra_specs"
ENCRYPTION_RULE = "volume_extension:volume_type_encryption"
SPECS_BODY = wrapped("extra_specs", Specs)


class CipherFields(TypedDict, total=False):
    """The optional encryption settings."""

    cipher: ShortText | None
    key_size: Annotated[Integer, between(0, 2**31 - 1)] | None


@closed
class NewEncryption(CipherFields):
    """The encryption settings of a type that has none yet."""

    provider: ShortText
    control_location: Literal["front-end", "back-end"]


CREATE_BODY = wrapped("encryption", NewEncryption)


@closed
class EncryptionChanges(CipherFields, total=False):
    """The encryption settings that can be updated."""

    provider: ShortText
    control_location: Literal["front-end", "back-end"]


UPDATE_BODY = wrapped("encryption", EncryptionChanges)


class ExtraSpecs(TypeHandlers):
    """Handlers for the extra specs of a volume type."""

    def routes(self) -> list[Route]:
        collection_path = "/types/{type_id}/extra_specs"
        item_path = f"{collection_path}/{{key}}"
        return [
            Route("GET", collection_path, f"{RULE}:index", self.list),
            Route("POST", collection_path, f"{RULE}:create", self.add, 200, SPECS_BODY),
            Route("GET", item_path, f"{RULE}:show", self.show),
            Route("PUT", item_path, f"{RULE}:update", self.set, 200, Specs),
            Route("DELETE", item_path, f"{RULE}:delete", self.remove, 202),
        ]

    async def _write(self, db: Connection, row: VolumeTypeRow, new: Specs) -> None:
        changes_multiattach = row["extra_specs"].get("multiattach") != new.get("multiattach")
        if changes_multiattach and await volume_types.in_use(db, row["id"]):
            raise bad_request(
                "The multiattach setting cannot be changed while the volume type is in use."
            )
        await self._update(db, row["id"], {"extra_specs": new})

    async def list(self, call: ApiRequest) -> JsonObject:
        """List the extra specs that the caller may read."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        return {"extra_specs": visible_extra_specs(call, row["extra_specs"])}

    async def add(self, call: ApiRequest) -> JsonObject:
        """Add or overwrite extra specs."""
        new_specs = call.body_as(Specs)
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._write(db, row, {**row["extra_specs"], **new_specs})
        return {"extra_specs": new_specs}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show one extra spec."""
        key = call.variables["key"]
        async with self._database.read() as db:
            row = await self._get(db, call)
        visible_specs = visible_extra_specs(call, row["extra_specs"])
        if key not in visible_specs:
            raise Fault(404, f"Volume Type {row['id']} has no extra spec {key[:80]}.")
        return {key: visible_specs[key]}

    async def set(self, call: ApiRequest) -> JsonObject:
        """Set one extra spec."""
        key = call.variables["key"]
        new_specs = call.body_as(Specs)
        if list(new_specs) != [key]:
            raise bad_request("Request body and URI mismatch")
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._write(db, row, {**row["extra_specs"], **new_specs})
        return new_specs

    async def remove(self, call: ApiRequest) -> None:
        """Delete one extra spec."""
        key = call.variables["key"]
        async with self._database.write() as db:
            row = await self._get(db, call)
            if key not in row["extra_specs"]:
                raise Fault(404, f"Volume Type {row['id']} has no extra spec {key[:80]}.")
            remaining = {name: value for name, value in row["extra_specs"].items() if name != key}
            await self._write(db, row, remaining)


class EncryptionTypes(TypeHandlers):
    """Handlers for the encryption settings of a volume type.

    The volume engine always performs the encryption, with AES-256-XTS.
    """

    def routes(self) -> list[Route]:
        collection_path = "/types/{type_id}/encryption"
        item_path = f"{collection_path}/{{name}}"
        return [
            Route("GET", collection_path, f"{ENCRYPTION_RULE}:get", self.show),
            Route(
                "POST", collection_path, f"{ENCRYPTION_RULE}:create", self.create, 200, CREATE_BODY
            ),
            Route("GET", item_path, f"{ENCRYPTION_RULE}:get", self.show_item),
            Route("PUT", item_path, f"{ENCRYPTION_RULE}:update", self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, f"{ENCRYPTION_RULE}:delete", self.delete, 202),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the encryption settings, or `{}` for an unencrypted type."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        if row["encryption"] is None:
            return {}
        return {"volume_type_id": row["id"], **row["encryption"]}

    async def show_item(self, call: ApiRequest) -> JsonObject:
        """Show one encryption setting."""
        name = call.variables["name"]
        async with self._database.read() as db:
            row = await self._get(db, call)
        if row["encryption"] is None or name not in row["encryption"]:
            raise Fault(404, f"Volume Type {row['id']} has no encryption spec {name[:80]}.")
        return {name: row["encryption"].get(name)}

    async def create(self, call: ApiRequest) -> JsonObject:
        """Enable encryption for a volume type that no volume uses yet."""
        body = call.body_as(NewEncryption)
        async with self._database.write() as db:
            row = await self._get(db, call)
            if row["encryption"] is not None:
                raise bad_request(f"Volume type encryption for type {row['id']} already exists.")
            encryption: Encryption = {
                "encryption_id": self._service.new_id(),
                "provider": body["provider"],
                "control_location": body["control_location"],
                "cipher": body.get("cipher"),
                "key_size": body.get("key_size"),
            }
            await self._write(db, row, encryption)
        return {"encryption": {"volume_type_id": row["id"], **encryption}}

    async def _write(
        self, db: Connection, row: VolumeTypeRow, encryption: Encryption | None
    ) -> None:
        if await volume_types.in_use(db, row["id"]):
            raise bad_request(
                "Cannot create, update or delete encryption specs. Volume type in use."
            )
        await self._update(db, row["id"], {"encryption": encryption})

    async def _existing(self, db: Connection, call: ApiRequest) -> tuple[VolumeTypeRow, Encryption]:
        row = await self._get(db, call)
        encryption = row["encryption"]
        encryption_id = call.variables["name"]
        if encryption is None or encryption_id not in {encryption["encryption_id"], "provider"}:
            raise Fault(404, f"Volume type encryption for type {row['id']} does not exist.")
        return row, encryption

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the encryption settings of a type that no volume uses."""
        body = call.body_as(EncryptionChanges)
        async with self._database.write() as db:
            row, encryption = await self._existing(db, call)
            await self._write(db, row, {**encryption, **body})
        return {"encryption": body}

    async def delete(self, call: ApiRequest) -> None:
        """Remove the encryption settings, so that new volumes are not encrypted."""
        async with self._database.write() as db:
            row, _ = await self._existing(db, call)
            await self._write(db, row, None)
