"""Image visibility rules and policy targets. Pure.

As in the Image API, public and community images are visible to all, shared images to their members
and private images to their owner. Administrators see all images. Callers determine administrator
status from the policy beforehand.
"""

from __future__ import annotations

from core.auth.identity import Identity
from core.image_attributes import DEFAULT_IMAGE, SSM_PROPERTY
from core.json_types import JsonObject
from imaged.tables.image import ImageRow


def is_visible(row: ImageRow, identity: Identity, *, member: bool, all_projects: bool) -> bool:
    """Return True if the image is visible to the caller.

    `member` means that it is shared with the caller's project. `all_projects` means that the caller
    is an administrator or a service.
    """
    if all_projects or row["owner"] is None:
        return True
    if row["visibility"] in {"public", "community"}:
        return True
    if identity.project_id and row["owner"] == identity.project_id:
        return True
    return member and row["visibility"] == "shared"


def policy_target(row: ImageRow, identity: Identity, *, member: bool) -> JsonObject:
    """Return the policy target for an image.

    Custom properties are excluded, because a client could name one `project_id`.
    """
    return {
        **{name: value for name, value in row.items() if isinstance(value, str | int | None)},
        "project_id": row["owner"],
        "owner": row["owner"],
        "member_id": identity.project_id if member and identity.project_id else None,
        "image_id": row["id"],
    }


def redirects_stacks(old: ImageRow, new: ImageRow) -> bool:
    """Return True if an update makes the stacks of other projects select a public image.

    Such an update needs the permission to publish an image, which its owner may lack.
    """
    becomes_default = new["name"] == DEFAULT_IMAGE != old["name"]
    has_new_name = new["properties"].get(SSM_PROPERTY) not in {
        None,
        old["properties"].get(SSM_PROPERTY),
    }
    return new["visibility"] == "public" and (becomes_default or has_new_name)
