"""Image lookup and policy checks shared by all image operations.

A caller that may not see an image gets 404. A caller that can see it but may not perform the
operation gets 403.
"""

from __future__ import annotations

from core.api.context import RequestContext
from core.api.fault import forbidden
from core.api.visibility import is_admin
from core.sql.database import Connection
from imaged import protection
from imaged.db import images
from imaged.db import visibility as visibility_rules
from imaged.db.images import VisibleImage
from imaged.service import Service
from imaged.tables.image import ImageRow


def can_see_all_projects(context: RequestContext) -> bool:
    """Return True for administrators and services, which see all projects' images."""
    return is_admin(context) or context.is_allowed("service_api")


async def find_visible_image(context: RequestContext, db: Connection) -> VisibleImage:
    """Return the image named in the path, or raise Fault 404 if it is not visible."""
    context.not_found_is_public = True
    image_id = context.variables["image_id"]
    return await images.find(
        db, context.identity, image_id, all_projects=can_see_all_projects(context)
    )


def authorize(context: RequestContext, image: VisibleImage, rule: str | None = None) -> None:
    """Enforce a policy rule on an image; the default is the route's rule.

    Raises:
        Fault: 403 if the rule fails, or 404 if the caller may not see the image.
    """
    target = visibility_rules.policy_target(image.row, context.identity, member=image.member)
    name = rule or context.rule
    if not context.is_allowed(name, target):
        context.not_found_is_public = True
        if name == "get_image" or not context.is_allowed("get_image", target):
            raise images.image_not_found(image.row["id"])
        raise forbidden(f"You are not authorized to complete {name} action.")
    context.allow(name, target)


def is_allowed(context: RequestContext, image: VisibleImage, rule: str) -> bool:
    """Return True if the caller passes a policy rule on an image."""
    return context.is_allowed(
        rule, visibility_rules.policy_target(image.row, context.identity, member=image.member)
    )


async def get_authorized_image(
    context: RequestContext, db: Connection, rule: str | None = None
) -> VisibleImage:
    """Return the image in the path after enforcing a rule; raise Fault 403 or 404."""
    image = await find_visible_image(context, db)
    authorize(context, image, rule)
    return image


def is_property_allowed(service: Service, context: RequestContext, verb: str, name: str) -> bool:
    """Return True if property protection allows `verb` on the property."""
    return protection.is_allowed(
        service.settings.property_protection, verb, name, context.identity.roles
    )


def check_property_access(service: Service, context: RequestContext, verb: str, name: str) -> None:
    """Raise Fault 403 if property protection forbids `verb` on the property."""
    if not is_property_allowed(service, context, verb, name):
        raise forbidden(f"Property '{name}' is protected")


def check_visibility(
    context: RequestContext, row: ImageRow, visibility: str, *, member: bool
) -> None:
    """Raise Fault 403 if policy forbids setting public or community visibility."""
    rule = {"public": "publicize_image", "community": "communitize_image"}.get(visibility)
    target = visibility_rules.policy_target(
        {**row, "visibility": visibility}, context.identity, member=member
    )
    if rule is not None and not context.is_allowed(rule, target):
        raise forbidden(f"You are not authorized to complete {rule} action.")
