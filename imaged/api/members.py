"""Image members (`/v2/images/{id}/members`) and tags (`…/tags/{tag}`)."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict, forbidden
from core.api.route import Route
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from imaged import access
from imaged.api import view
from imaged.api.body import json_object
from imaged.attributes import NAME_CHARS_MAX, TAG_COUNT_MAX, unique_tags
from imaged.db import images
from imaged.db.images import MEMBERS, VisibleImage
from imaged.service import Handlers
from imaged.tables.member import MemberRow

STATUSES = ("pending", "accepted", "rejected")


class Members(Handlers):
    """Handlers for image members."""

    def routes(self) -> list[Route]:
        base_path = "/v2/images/{image_id}/members"
        member_path = base_path + "/{member_id}"
        return [
            Route("GET", base_path, "get_members", self.list),
            Route("POST", base_path, "add_member", self.create),
            Route("GET", member_path, "get_member", self.show),
            Route("PUT", member_path, "modify_member", self.update),
            Route("DELETE", member_path, "delete_member", self.delete, 204),
        ]

    async def _get_shared_image(self, call: ApiRequest, db: Connection) -> VisibleImage:
        image = await access.find_visible_image(call, db)
        if image.row["visibility"] != "shared":
            raise forbidden("Only shared images have members.")
        access.authorize(call, image)
        return image

    def _is_member_only(self, call: ApiRequest, image: VisibleImage) -> bool:
        """Return True if the caller may see only its own entry in the image's member list.

        That applies if the image is shared with the caller's project, and the caller is not the
        owner, an administrator or a service.
        """
        is_owner = image.row["owner"] == call.identity.project_id
        return image.member and not is_owner and not access.can_see_all_projects(call)

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """List an image's members. A member sees only its own entry."""
        async with self._database.read() as db:
            image = await self._get_shared_image(call, db)
            statement = sa.select(MEMBERS).where(MEMBERS.c.image_id == image.row["id"])
            members = await rows.fetch_all(db, statement.order_by(MEMBERS.c.created_us))
        if self._is_member_only(call, image):
            members = [row for row in members if row["member_id"] == call.identity.project_id]
        member_views = [view.render_member(row) for row in members]
        return {"members": member_views, "schema": "/v2/schemas/members"}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Share an image with a project."""
        member_id = json_object(call).get("member")
        if not isinstance(member_id, str) or not 0 < len(member_id) <= NAME_CHARS_MAX:
            raise bad_request("Member to be added not specified")
        now_us = self._service.now_us()
        async with self._database.write() as db:
            image = await self._get_shared_image(call, db)
            image_id = image.row["id"]
            if await images.membership(db, image_id, member_id) is not None:
                raise conflict(f"Member {member_id} is duplicated for image {image_id}")
            count = await rows.count(db, MEMBERS, MEMBERS.c.image_id == image_id)
            if count >= self._service.settings.members_max:
                raise Fault(413, f"Image member limit exceeded for image {image_id}")
            row: MemberRow = {
                "id": self._service.new_id(),
                "image_id": image_id,
                "member_id": member_id,
                "status": "pending",
                "created_us": now_us,
                "updated_us": now_us,
            }
            await rows.insert(db, MEMBERS, row)
        return view.render_member(row)

    async def _get_member(self, call: ApiRequest, db: Connection) -> MemberRow:
        image = await self._get_shared_image(call, db)
        member_id = call.variables["member_id"]
        row = await images.membership(db, image.row["id"], member_id)
        hidden = member_id != call.identity.project_id and self._is_member_only(call, image)
        if row is None or hidden:
            raise Fault(
                404, f"{member_id} not found in the member list of the image {image.row['id']}."
            )
        return row

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one member."""
        async with self._database.read() as db:
            return view.render_member(await self._get_member(call, db))

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Set a member's status, which controls whether the image appears in its listings."""
        status = str(json_object(call).get("status"))
        if status not in STATUSES:
            raise bad_request(f"Status must be one of {', '.join(STATUSES)}.")
        changes: Partial[MemberRow] = {"status": status, "updated_us": self._service.now_us()}
        async with self._database.write() as db:
            row = await self._get_member(call, db)
            # The owner may also be a member, but must not set other members' status.
            is_own_entry = row["member_id"] == call.identity.project_id
            if not is_own_entry and not access.can_see_all_projects(call):
                raise forbidden("Only the member project can change its membership status.")
            await rows.update(db, MEMBERS, row["id"], changes)
        return view.render_member({**row, **changes})

    async def delete(self, call: ApiRequest) -> None:
        """Stop sharing the image with a project."""
        async with self._database.write() as db:
            row = await self._get_member(call, db)
            await rows.delete(db, MEMBERS, MEMBERS.c.id == row["id"])


class Tags(Handlers):
    """Handlers for adding and removing single image tags."""

    def routes(self) -> list[Route]:
        tag_path = "/v2/images/{image_id}/tags/{tag_value}"
        return [
            Route("PUT", tag_path, "modify_image", self.add, 204),
            Route("DELETE", tag_path, "modify_image", self.remove, 204),
        ]

    async def add(self, call: ApiRequest) -> None:
        """Add a tag to an image."""
        tag = call.variables["tag_value"]
        if len(tag) > NAME_CHARS_MAX:
            raise bad_request(f"A tag can have at most {NAME_CHARS_MAX} characters.")
        async with self._database.write() as db:
            row = (await access.get_authorized_image(call, db)).row
            tags = row["tags"]
            if tag in tags:
                return
            if len(tags) >= TAG_COUNT_MAX:
                raise Fault(413, f"An image can have at most {TAG_COUNT_MAX} tags.")
            await images.update(db, row, self._service.now_us(), tags=unique_tags([*tags, tag]))

    async def remove(self, call: ApiRequest) -> None:
        """Remove a tag from an image."""
        tag = call.variables["tag_value"]
        async with self._database.write() as db:
            row = (await access.get_authorized_image(call, db)).row
            if tag not in row["tags"]:
                raise Fault(404, f"Tag {tag[:80]} was not found.")
            tags = [existing_tag for existing_tag in row["tags"] if existing_tag != tag]
            await images.update(db, row, self._service.now_us(), tags=tags)
