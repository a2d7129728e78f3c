"""What every operation on images needs: the image that the caller may know of, and the gate of policy in front of it.

Who may not see an image is told that there is none; who sees it and may not do something is told so.
"""

from __future__ import annotations

from typing import Any

from core.api.context import RequestContext
from core.api.fault import Fault, forbidden
from core.sql.database import Connection
from core.sql.rows import Row
from imaged import protection
from imaged.db import images
from imaged.db import visibility as sight
from imaged.db.images import VisibleImage
from imaged.service import Service


def is_admin(context: RequestContext) -> bool:
    """Whether an administrator asks."""
    return context.may("context_is_admin")


def sees_everything(context: RequestContext) -> bool:
    """Whether the images of all projects are there for the caller: an administrator, or a service of this cloud."""
    return is_admin(context) or context.may("service_api")


async def seen(context: RequestContext, db: Connection) -> VisibleImage:
    """The image of the path. Raises Fault 404."""
    context.absence_is_open = True
    image_id = context.variables["image_id"]
    return await images.find(db, context.identity, image_id, everything=sees_everything(context))


def allow(context: RequestContext, found: VisibleImage, rule: str | None = None) -> None:
    """Pass a rule for an image. Raises Fault 403, or 404 for who may not see it."""
    about = sight.target(found.row, context.identity, member=found.member)
    name = rule or context.rule
    if not context.may(name, about):
        context.absence_is_open = True
        if name == "get_image" or not context.may("get_image", about):
            raise images.absent(found.row["id"])
        raise forbidden(f"You are not authorized to complete {name} action.")
    context.allow(name, about)


def may(context: RequestContext, found: VisibleImage, rule: str) -> bool:
    """Whether a rule would be passed."""
    return context.may(rule, sight.target(found.row, context.identity, member=found.member))


async def open_image(
    context: RequestContext, db: Connection, rule: str | None = None
) -> VisibleImage:
    """The image of the path, with a rule passed for it. Raises Fault 403 or 404."""
    found = await seen(context, db)
    allow(context, found, rule)
    return found


def may_touch(library: Service, context: RequestContext, verb: str, name: str) -> bool:
    """Whether property protection lets the caller do `verb` with a property."""
    return protection.may(library.settings.property_protection, verb, name, context.identity.roles)


def check_touch(library: Service, context: RequestContext, verb: str, name: str) -> None:
    """The same, or Fault 403."""
    if not may_touch(library, context, verb, name):
        raise forbidden(f"Property '{name}' is protected")


def check_visibility(context: RequestContext, row: Row, visibility: Any, *, member: bool) -> None:
    """Making an image public or open to the community has rules of its own. Raises Fault 403."""
    rule = {"public": "publicize_image", "community": "communitize_image"}.get(visibility)
    about = sight.target({**row, "visibility": visibility}, context.identity, member=member)
    if rule is not None and not context.may(rule, about):
        raise forbidden(f"You are not authorized to complete {rule} action.")


def not_ready(message: str) -> Fault:
    """409: the image's state forbids it."""
    return Fault(409, message)
