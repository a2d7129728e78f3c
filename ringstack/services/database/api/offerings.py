"""The datastores, versions, parameters and flavors that the service offers.

A version exists while the service project has an image of it.
"""

from __future__ import annotations

import uuid

import sqlalchemy as sa

from computed.read_model import FlavorRow, flavors_visible_to, may_use_flavor
from computed.read_model import flavor as flavor_table
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.database.api.bodies import DatastoreBody
from ringstack.services.database.api.common import links, missing
from ringstack.services.database.datastores import DATASTORES
from ringstack.services.database.service import Service
from ringstack.services.managed_guests.contract import GuestImage

DEFAULT_ENGINE = "postgresql"


def stable_id(engine: str, version: str = "") -> str:
    """Return the ID of a datastore or of its version, which survives a rebuild of the image."""
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"ringstack/{engine}/{version}"))


def find_engine(reference: str, status: int = 400) -> str:
    """Return the name of the datastore with a name or ID, or raise a Fault with `status`."""
    for engine in DATASTORES:
        if reference.lower() in {engine, stable_id(engine)}:
            return engine
    choices = ", ".join(DATASTORES)
    raise Fault(status, f"Datastore '{reference[:80]}' cannot be found. Use one of: {choices}.")


async def versions(db: Connection, service: Service, engine: str) -> list[GuestImage]:
    """Return the newest image of each version of an engine. The first is the default version."""
    newest: dict[str, GuestImage] = {}
    for image in await service.guests.images(db, engine):
        newest.setdefault(image.version, image)
    return list(newest.values())


async def find_version(
    db: Connection, service: Service, datastore: DatastoreBody, status: int = 400
) -> GuestImage:
    """Return the image of a version, or raise a Fault with `status`.

    The version is an ID, a name such as `17.6`, a prefix such as `17`, or absent for the default.
    """
    engine = find_engine(datastore.get("type") or DEFAULT_ENGINE, status)
    if not (images := await versions(db, service, engine)):
        raise Fault(
            status,
            f"Datastore '{engine}' has no version, because its guest image is not built. "
            f"An operator must run `ringstack image build {engine}`.",
        )
    names = [name for name in (datastore.get("version"), datastore.get("version_number")) if name]
    for image in images:
        version_id = stable_id(engine, image.version)
        if all(name == version_id or f"{image.version}.".startswith(f"{name}.") for name in names):
            return image
    choices = ", ".join(image.version for image in images)
    raise Fault(
        status, f"Datastore version '{names[-1][:80]}' cannot be found. Use one of: {choices}."
    )


async def find_flavor(
    db: Connection, flavor_id: str, project_id: str, image: GuestImage | None
) -> FlavorRow:
    """Return a flavor that a project may use and that fits `image`, or raise Fault 400."""
    row = await rows.by_id(db, flavor_table, flavor_id)
    if row is None or row["disabled"] or not await may_use_flavor(db, row, project_id):
        raise bad_request(f"Flavor {flavor_id} cannot be found.")
    if image is not None and not _is_large_enough(row, image):
        raise bad_request(
            f"Flavor {row['name']} is too small: {image.engine} needs {image.min_ram_mb} MiB of "
            f"RAM and a disk of {image.min_disk_gb} GiB."
        )
    return row


def _is_large_enough(flavor: FlavorRow, image: GuestImage) -> bool:
    return flavor["ram_mb"] >= image.min_ram_mb and flavor["disk_gb"] >= image.min_disk_gb


class Offerings(Component[Service]):
    """The read-only routes that describe the choices for a new instance."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        version, by_id = "/datastores/{engine}/versions/{version}", "/datastores/versions/{version}"
        parameter = "configuration-parameter"
        return [
            Route("GET", *arguments)
            for arguments in (
                ("/datastores", "datastore:index", self._datastores),
                ("/datastores/{engine}", "datastore:show", self._datastores),
                ("/datastores/{engine}/versions", "datastore:version_index", self._versions),
                (version, "datastore:version_show", self._version),
                (by_id, "datastore:version_show_by_uuid", self._version),
                (f"{version}/parameters", f"{parameter}:index", self._parameters),
                (f"{version}/parameters/{{name}}", f"{parameter}:show", self._parameters),
                (f"{by_id}/parameters", f"{parameter}:index_by_version", self._parameters),
                (f"{by_id}/parameters/{{name}}", f"{parameter}:show_by_version", self._parameters),
                (f"{version}/flavors", "datastore:list_associated_flavors", self._flavors),
                ("/flavors", "flavor:index", self._flavors),
                ("/flavors/{id}", "flavor:show", self._flavors),
                ("/ca-certificate", "ringstack:ca_certificate:show", self._ca_certificate),
            )
        ]

    async def _datastores(self, call: ApiRequest) -> JsonObject:
        call.allow()
        reference, views = call.variables.get("engine"), []
        for engine in [find_engine(reference, 404)] if reference else DATASTORES:
            async with self._database.read() as db:
                images = await versions(db, self._service, engine)
            view: JsonObject = {"id": stable_id(engine), "name": engine}
            view["links"] = links(call, "datastores", view["id"])
            view["versions"] = [_version_view(call, image) for image in images]
            if images:
                view["default_version"] = view["versions"][0]["id"]
            views.append(view)
        return {"datastore": views[0]} if reference else {"datastores": views}

    async def _versions(self, call: ApiRequest) -> JsonObject:
        return {"versions": (await self._datastores(call))["datastore"]["versions"]}

    async def _image(self, call: ApiRequest) -> GuestImage:
        call.allow()
        version = call.variables["version"]
        async with self._database.read() as db:
            if engine := call.variables.get("engine"):
                datastore: DatastoreBody = {"type": engine, "version": version}
                return await find_version(db, self._service, datastore, 404)
            for engine in DATASTORES:
                for image in await versions(db, self._service, engine):
                    if stable_id(engine, image.version) == version:
                        return image
        raise Fault(404, f"Datastore version '{version[:80]}' cannot be found.")

    async def _version(self, call: ApiRequest) -> JsonObject:
        return {"version": _version_view(call, await self._image(call))}

    async def _parameters(self, call: ApiRequest) -> JsonObject:
        image, views = await self._image(call), {}
        for name, parameter in DATASTORES[image.engine].parameters.items():
            bounds = {"min": parameter.minimum, "max": parameter.maximum}
            views[name] = {
                "name": name,
                "type": parameter.type,
                "restart_required": parameter.restart_required,
                "datastore_version_id": stable_id(image.engine, image.version),
                **{key: bound for key, bound in bounds.items() if bound is not None},
            }
        if "name" not in call.variables:
            return {"configuration-parameters": list(views.values())}
        if call.variables["name"] not in views:
            raise missing(call.variables["name"])
        return views[call.variables["name"]]

    async def _flavors(self, call: ApiRequest) -> JsonObject:
        call.allow()
        image = await self._image(call) if "version" in call.variables else None
        table, flavor_id = flavor_table, call.variables.get("id")
        query = sa.select(table).where(flavors_visible_to(call.identity.project_id))
        query = query.where(table.c.id == flavor_id if flavor_id else ~table.c.disabled)
        async with self._database.read() as db:
            usable = await rows.fetch_all(db, query.order_by(table.c.ram_mb, table.c.id))
        views = [
            _flavor_view(call, row)
            for row in usable
            if image is None or _is_large_enough(row, image)
        ]
        if flavor_id and not views:
            raise missing(flavor_id)
        return {"flavor": views[0]} if flavor_id else {"flavors": views}

    async def _ca_certificate(self, call: ApiRequest) -> JsonObject:
        call.allow()
        return {"ca_certificate": {"pem": await self._service.guests.ca_certificate()}}


def _version_view(call: ApiRequest, image: GuestImage) -> JsonObject:
    version_id = stable_id(image.engine, image.version)
    return {
        "id": version_id,
        "name": image.version,
        "version": image.version,
        "datastore": stable_id(image.engine),
        "active": True,
        "image": image.id,
        "links": links(call, "datastores", "versions", version_id),
    }


def _flavor_view(call: ApiRequest, row: FlavorRow) -> JsonObject:
    is_number = row["id"].isascii() and row["id"].isdigit() and len(row["id"]) < 10
    return {
        "id": int(row["id"]) if is_number and not row["id"].startswith("0") else None,
        "str_id": row["id"],
        "name": row["name"],
        "ram": row["ram_mb"],
        "vcpus": row["vcpus"],
        "disk": row["disk_gb"],
        "ephemeral": row["ephemeral_gb"],
        "links": links(call, "flavors", row["id"]),
    }
