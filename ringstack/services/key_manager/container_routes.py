"""The handlers for containers, which are immutable lists of named secrets."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import closed, length
from core.json_types import JsonObject
from ringstack.services.key_manager.entities import Entities, Label
from ringstack.services.key_manager.tables import ContainedSecret, EntityRow, entity

# The required and the optional secret names of each container type, except `generic`.
NAMES = {
    "certificate": ({"certificate"}, {"private_key", "private_key_passphrase", "intermediates"}),
    "rsa": ({"public_key", "private_key"}, {"private_key_passphrase"}),
}


@closed
class SecretReference(TypedDict):
    """A secret in a create request."""

    name: NotRequired[Label | None]
    secret_ref: Label


@closed
class NewContainer(TypedDict):
    """The fields of a create request."""

    type: Literal["generic", "rsa", "certificate"]
    name: NotRequired[Label | None]
    secret_refs: NotRequired[Annotated[list[SecretReference], length(0, 32)]]


class Containers(Entities):
    """The handlers for containers."""

    kind = "container"
    filters = by_name(entity.c.name, entity.c.type)

    def routes(self) -> list[Route]:
        create = Route("POST", "/v1/containers", "containers:post", self.create, 201, NewContainer)
        return [*super().routes(), create]

    def details(self, call: ApiRequest, row: EntityRow) -> JsonObject:
        references = [
            {"name": item["name"], "secret_ref": call.url("v1/secrets", item["secret_id"])}
            for item in row["secrets"]
        ]
        return {"type": row["type"], "secret_refs": references, "consumers": []}

    async def create(self, call: ApiRequest) -> ApiResponse:
        call.allow()
        body = call.body_as(NewContainer)
        references = body.get("secret_refs", [])
        names = [reference.get("name") or "" for reference in references]
        required, optional = NAMES.get(body["type"], (set(), set(names)))
        if len(set(names)) < len(names):
            raise bad_request("Duplicate reference names are not allowed.")
        if not required <= set(names) <= required | optional:
            raise bad_request(
                f"A container of type {body['type']} needs secrets named {sorted(required)}, "
                f"and may also have {sorted(optional)}."
            )
        async with self._database.write() as db:
            secrets = []
            for name, reference in zip(names, references, strict=True):
                row = await self._service.find(
                    db, call.identity.project_id, reference["secret_ref"]
                )
                if row is None or row["kind"] != "secret":
                    raise Fault(404, f"Secret provided for '{name}' doesn't exist.")
                secrets.append(ContainedSecret(name=name, secret_id=row["id"]))
            columns = {"name": body.get("name"), "type": body["type"], "secrets": secrets}
            return await self.insert(db, call, id=self._service.new_id(), **columns)
