"""Image records at `/v2/images`: CRUD, listing, deactivation and reactivation."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, forbidden
from core.api.route import Route
from core.cooperative_yield import iterate_cooperatively
from imaged import access, listing, states
from imaged.api import view
from imaged.api.body import decode_json, json_object, media_type
from imaged.db import images, registry, tasks
from imaged.db.images import VisibleImage
from imaged.ingest.importer import METHODS
from imaged.patch import parse
from imaged.service import STORE, Handlers
from imaged.tables.image import ImageRow


class Images(Handlers):
    """Handlers for image records."""

    def routes(self) -> list[Route]:
        base_path, image_path = "/v2/images", "/v2/images/{image_id}"
        return [
            Route("GET", base_path, "get_images", self.list),
            Route("POST", base_path, "add_image", self.create, 201),
            Route("GET", image_path, "get_image", self.show),
            Route("PATCH", image_path, "modify_image", self.update),
            Route("DELETE", image_path, "delete_image", self.delete, 204),
            Route("GET", f"{image_path}/tasks", "get_image", self.tasks),
            Route("POST", f"{image_path}/actions/deactivate", "deactivate", self.deactivate, 204),
            Route("POST", f"{image_path}/actions/reactivate", "reactivate", self.reactivate, 204),
        ]

    def _render(self, call: ApiRequest, row: ImageRow) -> dict[str, Any]:
        return view.render_image(
            row, self._service.settings.property_protection, call.identity.roles
        )

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """Return a page of the images visible to the caller."""
        call.allow(None, {"project_id": call.identity.project_id})
        list_query = listing.parse_list_query(call.query)
        page, shared = await images.list_visible(
            self._database,
            call.identity,
            list_query,
            all_projects=access.can_see_all_projects(call),
        )
        visible_images = [
            self._render(call, row)
            async for row in iterate_cooperatively(page.rows, listing.READ_BATCH_SIZE)
            if access.is_allowed(call, VisibleImage(row, row["id"] in shared), "get_image")
        ]
        return {"images": visible_images} | listing.page_links(call.query, "images", page)

    async def create(self, call: ApiRequest) -> ApiResponse:
        """Create an image record. The data is uploaded separately."""
        attributes = json_object(call)
        async with self._database.write() as db:
            row = await registry.create(db, self._service, call, attributes)
        headers = (
            ("Location", f"{call.base}/v2/images/{row['id']}"),
            ("OpenStack-image-import-methods", ",".join(METHODS)),
            ("OpenStack-image-store-ids", STORE),
        )
        return ApiResponse(self._render(call, row), headers=headers)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one image."""
        async with self._database.read() as db:
            image = await access.get_authorized_image(call, db)
        return self._render(call, image.row)

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Update an image with a JSON patch."""
        changes = parse(media_type(call), decode_json(call))
        async with self._database.write() as db:
            image = await access.get_authorized_image(call, db)
            row = await registry.update(db, self._service, call, image, changes)
        return self._render(call, row)

    async def delete(self, call: ApiRequest) -> None:
        """Delete an image. Its data is removed once no upload is in progress."""
        async with self._database.write() as db:
            image = await access.get_authorized_image(call, db)
            if image.row["protected"]:
                raise forbidden(f"Image {image.row['id']} is protected and cannot be deleted.")
            for name in image.row["properties"]:
                access.check_property_access(self._service, call, "delete", name)
            await registry.delete(db, self._service, image.row)

    async def tasks(self, call: ApiRequest) -> dict[str, Any]:
        """List the image's import tasks that the caller's project started.

        The image's owner also sees other projects' tasks, but without their input, which can
        contain source URLs and credentials. Administrators and services see all tasks.
        """
        project_id, all_projects = call.identity.project_id, access.can_see_all_projects(call)
        async with self._database.read() as db:
            image = await access.get_authorized_image(call, db)
            task_rows = await tasks.list_for_image(db, image.row["id"])
        visible_tasks = []
        for row in task_rows:
            if all_projects or row["owner"] == project_id:
                visible_tasks.append(view.render_image_task(row))
            elif image.row["owner"] == project_id:
                visible_tasks.append({**view.render_image_task(row), "input": {}})
        return {"tasks": visible_tasks}

    async def deactivate(self, call: ApiRequest) -> None:
        """Deactivate an image, so that only administrators can download it."""
        await self._set_status(call, states.ACTIVE, states.DEACTIVATED)

    async def reactivate(self, call: ApiRequest) -> None:
        """Reactivate an image, allowing downloads again."""
        await self._set_status(call, states.DEACTIVATED, states.ACTIVE)

    async def _set_status(self, call: ApiRequest, status: str, new_status: str) -> None:
        async with self._database.write() as db:
            image = await access.get_authorized_image(call, db)
            if image.row["status"] == new_status:
                return
            if image.row["status"] != status:
                raise bad_request(
                    f"Image status transition from {image.row['status']} to {new_status} "
                    "is not allowed"
                )
            await images.transition(db, image.row, new_status, self._service.now_us())
