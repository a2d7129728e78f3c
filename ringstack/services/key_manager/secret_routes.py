"""The handlers for secrets, their payloads and their user metadata."""

from __future__ import annotations

import base64
from typing import Annotated, Literal, TypedDict

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import between, closed, length
from core.json_types import JsonObject
from core.sql import rows
from core.timestamps import format_naive_short, parse_time
from ringstack.services.key_manager.entities import Entities, Label
from ringstack.services.key_manager.tables import EntityRow, entity

PAYLOAD_BYTES_MAX = 20_000  # Barbican's default.
METADATA_ITEMS_MAX = 32
TEXT = "text/plain"
CONTENT_TYPES = (TEXT, "application/octet-stream", "application/pkcs8", "application/pkix-cert")

Key = Annotated[str, length(1, 255)]


@closed
class NewSecret(TypedDict, total=False):
    """The fields of a create request."""

    name: Label | None
    secret_type: Literal["symmetric", "public", "private", "passphrase", "certificate", "opaque"]
    algorithm: Label | None
    bit_length: Annotated[int, between(1, 32767)] | None
    mode: Label | None
    expiration: Label | None
    payload: str
    payload_content_type: Label | None
    payload_content_encoding: Label | None


@closed
class AllMetadata(TypedDict):
    """The body that replaces a secret's metadata."""

    metadata: dict[Key, Label]


@closed
class MetadataItem(TypedDict):
    """The body that adds or changes one metadata item."""

    key: Key
    value: Label


class Secrets(Entities):
    """The handlers for secrets."""

    kind = "secret"
    filters = by_name(entity.c.name, entity.c.mode, alg=entity.c.algorithm) | by_name(
        bits=entity.c.bit_length, secret_type=entity.c.type
    )

    def routes(self) -> list[Route]:
        path, rule, change = "/v1/secrets/{id}", "secret_meta:put", self.change_metadata
        return [
            *super().routes(),
            Route("POST", "/v1/secrets", "secrets:post", self.create, 201, NewSecret),
            Route("PUT", path, "secret:put", self.set_payload, 204),
            Route("GET", f"{path}/payload", "secret:decrypt", self.show_payload),
            Route("GET", f"{path}/metadata", "secret_meta:get", self.show_metadata),
            Route("PUT", f"{path}/metadata", rule, change, 201, AllMetadata),
            Route("POST", f"{path}/metadata", rule, change, 201, MetadataItem),
            Route("PUT", f"{path}/metadata/{{key}}", rule, change, 200, MetadataItem),
            Route("DELETE", f"{path}/metadata/{{key}}", rule, change, 204),
        ]

    def details(self, call: ApiRequest, row: EntityRow) -> JsonObject:  # noqa: ARG002
        return {
            "secret_type": row["type"],
            "algorithm": row["algorithm"],
            "bit_length": row["bit_length"],
            "mode": row["mode"],
            "expiration": format_naive_short(row["expires_us"]),
            **({"content_types": {"default": row["content_type"]}} if row["payload"] else {}),
        }

    async def create(self, call: ApiRequest) -> ApiResponse:
        call.allow()
        body, secret_id = call.body_as(NewSecret), self._service.new_id()
        expires_us = parse_time(body.get("expiration"))
        if body.get("expiration") and (expires_us or 0) <= self._service.now_us():
            raise bad_request("'expiration' must be an ISO 8601 time in the future.")
        columns = {name: body.get(name) for name in ("algorithm", "bit_length", "mode")}
        columns |= {"name": body.get("name") or secret_id, "expires_us": expires_us}
        columns |= {"id": secret_id, "type": body.get("secret_type", "opaque")}
        if "payload" in body:
            content_type = _content_type(body.get("payload_content_type"), 400)
            encoding = body.get("payload_content_encoding")
            if (content_type == TEXT) == bool(encoding):
                raise bad_request("'payload_content_encoding' must be base64, except for text.")
            data = _decode(body["payload"].encode(), encoding)
            columns |= await self._service.encrypt(secret_id, content_type, data)
        elif body.get("payload_content_type"):
            raise bad_request("payload must be provided when payload_content_type is specified.")
        async with self._database.write() as db:
            return await self.insert(db, call, **columns)

    async def set_payload(self, call: ApiRequest) -> None:
        secret_id = (await self.load(call))["id"]
        content_type = _content_type(call.request.header("content-type"), 415)
        data = _decode(call.raw, call.request.header("content-encoding"))
        changes = await self._service.encrypt(secret_id, content_type, data)
        changes["updated_us"] = self._service.now_us()
        async with self._database.write() as db:
            if (await self.authorized(db, call))["payload"] is not None:
                raise conflict("Secret already has data, cannot modify it.")
            await rows.update(db, entity, secret_id, changes)

    async def show_payload(self, call: ApiRequest) -> ApiResponse:
        row = await self.load(call)
        if not (data := self._service.decrypt(row)):
            raise Fault(404, "Not Found. Sorry but your secret has no payload.")
        accept = call.request.header("accept") or "*/*"
        content_type = _content_type(row["content_type"] if "*/*" in accept else accept, 406)
        if content_type == TEXT and data.decode(errors="ignore").encode() != data:
            raise Fault(406, f"The payload is not text. Request it as {row['content_type']}.")
        return ApiResponse(data, headers=(("Content-Type", content_type),))

    async def show_metadata(self, call: ApiRequest) -> JsonObject:
        return {"metadata": (await self.load(call))["user_metadata"]}

    async def change_metadata(self, call: ApiRequest) -> JsonObject | None:
        """Replace all metadata, or add, change or delete one item. Keys become lower case."""
        path_key, body = call.variables.get("key", "").lower(), call.body
        async with self._database.write() as db:
            row = await self.authorized(db, call)
            items, key = row["user_metadata"], body.get("key", path_key).lower()
            if path_key and path_key not in items:
                raise Fault(404, "Secret metadata not found.")
            if "metadata" in body:
                items = {name.lower(): value for name, value in body["metadata"].items()}
            elif not body:
                del items[key]
            elif key == path_key or not (path_key or key in items):
                items[key] = body["value"]
            else:
                raise conflict("The key already exists, or differs from the key in the URL.")
            if len(items) > METADATA_ITEMS_MAX:
                raise bad_request(f"A secret can have at most {METADATA_ITEMS_MAX} metadata items.")
            await rows.update(db, entity, row["id"], {"user_metadata": items})
        if "metadata" in body:
            return {"metadata_ref": call.url("v1/secrets", row["id"], "metadata")}
        return {"key": key, "value": body["value"]} if body else None


def _content_type(header: str | None, error_status: int) -> str:
    content_type = (header or "").lower().replace(" ", "").removesuffix(";charset=utf-8")
    if content_type not in CONTENT_TYPES:
        raise Fault(error_status, f"The content type must be one of {', '.join(CONTENT_TYPES)}.")
    return content_type


def _decode(data: bytes, encoding: str | None) -> bytes:
    if encoding and encoding.lower() != "base64":
        raise bad_request("The only supported content encoding is base64.")
    try:
        data = base64.b64decode(b"".join(data.split()), validate=True) if encoding else data
    except ValueError:
        raise bad_request("Invalid payload for payload_content_encoding.") from None
    if not data:
        raise bad_request("If 'payload' is specified, it must not be empty.")
    if len(data) > PAYLOAD_BYTES_MAX:
        raise Fault(413, f"The payload is larger than {PAYLOAD_BYTES_MAX} bytes.")
    return data
