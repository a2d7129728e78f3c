"""`/v2/images`: register, list, look at, change and delete images; take them out of service and back."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, forbidden
from core.api.route import Route
from core.sql.rows import Row
from imaged import access, listing, states
from imaged.api import view
from imaged.api.body import decoded, json_object, kind
from imaged.db import images, registry, tasks
from imaged.db.images import VisibleImage
from imaged.ingest.importer import METHODS
from imaged.patch import parse
from imaged.service import STORE, Service


class Images:
    """Operations on images as records."""

    def __init__(self, library: Service) -> None:
        self._library = library
        self._database = library.database

    def routes(self) -> list[Route]:
        """What is served."""
        top, one = "/v2/images", "/v2/images/{image_id}"
        return [
            Route("GET", top, "get_images", self.list),
            Route("POST", top, "add_image", self.create, 201),
            Route("GET", one, "get_image", self.show),
            Route("PATCH", one, "modify_image", self.update),
            Route("DELETE", one, "delete_image", self.delete, 204),
            Route("GET", f"{one}/tasks", "get_image", self.tasks),
            Route("POST", f"{one}/actions/deactivate", "deactivate", self.deactivate, 204),
            Route("POST", f"{one}/actions/reactivate", "reactivate", self.reactivate, 204),
        ]

    def _shown(self, call: ApiRequest, row: Row) -> dict[str, Any]:
        return view.image(row, self._library.settings.property_protection, call.identity.roles)

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """Images that the caller sees, a page at a time."""
        call.allow(None, {"project_id": call.identity.project_id})
        wanted = listing.wanted(call.query)
        page, shared = await images.listed(
            self._database, call.identity, wanted, everything=access.sees_everything(call)
        )
        shown = [
            self._shown(call, row)
            for row in page.rows
            if access.may(call, VisibleImage(row, row["id"] in shared), "get_image")
        ]
        fields = [field for field in call.query.fields if field[0] != "marker"]
        body = {"images": shown, "schema": "/v2/schemas/images", "first": _link(fields)}
        if page.next is not None:
            body["next"] = _link([*fields, ("marker", page.next)])
        return body

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Register an image; its bytes come later."""
        given = json_object(call)
        async with self._database.write() as db:
            row = await registry.create(db, self._library, call, given)
        headers = (
            ("Location", f"{call.base}/v2/images/{row['id']}"),
            ("OpenStack-image-import-methods", ",".join(METHODS)),
            ("OpenStack-image-store-ids", STORE),
        )
        return ApiResponse(self._shown(call, row), headers=headers)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """One image."""
        async with self._database.read() as db:
            found = await access.open_image(call, db)
        return self._shown(call, found.row)

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Change an image by JSON patch."""
        changes = parse(kind(call), decoded(call))
        async with self._database.write() as db:
            found = await access.open_image(call, db)
            row = await registry.change(db, self._library, call, found, changes)
        return self._shown(call, row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an image; its bytes go once no upload of them is under way."""
        async with self._database.write() as db:
            found = await access.open_image(call, db)
            if found.row["protected"]:
                raise forbidden(f"Image {found.row['id']} is protected and cannot be deleted.")
            for name in found.row["properties"]:
                access.check_touch(self._library, call, "delete", name)
            await registry.delete(db, self._library, found.row)

    async def tasks(self, call: ApiRequest) -> dict[str, Any]:
        """Import tasks of an image, for whoever began them: they name where its bytes are from, with what opens that.

        The image's owner sees the others as well, without that.
        """
        own, everything = call.identity.project_id, access.sees_everything(call)
        async with self._database.read() as db:
            found = await access.open_image(call, db)
            done = await tasks.of_image(db, found.row["id"])
        shown = []
        for row in done:
            if everything or row["owner"] == own:
                shown.append(view.image_task(row))
            elif found.row["owner"] == own:
                shown.append({**view.image_task(row), "input": {}})
        return {"tasks": shown}

    async def deactivate(self, call: ApiRequest) -> None:
        """Nobody but administrators may download it."""
        await self._switch(call, states.ACTIVE, states.DEACTIVATED)

    async def reactivate(self, call: ApiRequest) -> None:
        """Everybody may download it again."""
        await self._switch(call, states.DEACTIVATED, states.ACTIVE)

    async def _switch(self, call: ApiRequest, status: str, to: str) -> None:
        async with self._database.write() as db:
            found = await access.open_image(call, db)
            if found.row["status"] == to:
                return
            if found.row["status"] != status:
                raise bad_request(
                    f"Image status transition from {found.row['status']} to {to} is not allowed"
                )
            await images.move(db, found.row, to, self._library.now_us())


def _link(fields: list[tuple[str, str]]) -> str:
    return "/v2/images" + (f"?{urlencode(fields)}" if fields else "")
