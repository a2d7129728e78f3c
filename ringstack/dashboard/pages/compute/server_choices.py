"""The images and flavors that the launch, rebuild and resize forms offer."""

from __future__ import annotations

import asyncio
from typing import Any

from ringstack.dashboard.pages.compute.servers import IMAGE, call_api
from ringstack.dashboard.request_context import PageRequest, raise_for_status

IMAGES_MAX = 100  # Images per category.


async def list_flavors(context: PageRequest) -> list[dict[str, Any]]:
    """Return the flavors, smallest first."""
    flavors = (await call_api(context, "GET", "/flavors/detail"))["flavors"]
    return sorted(flavors, key=lambda flavor: (flavor["ram"], flavor["vcpus"]))


async def list_images(context: PageRequest) -> list[dict[str, Any]]:
    """Return the active images to offer for a server.

    The API lists every project's images for an administrator, including images with misleading
    names. Administrators therefore get only the project's own images, then public ones, then shared
    ones.
    """

    async def listed(query: str) -> list[dict[str, Any]]:
        reply = await context.call_api(
            "GET", f"/image/v2/images?status=active&limit={IMAGES_MAX}&{query}"
        )
        return list(raise_for_status(IMAGE, reply).body["images"])

    active_images = await listed("sort=name:asc")
    if not context.session.is_admin:  # The API already filters the list for other users.
        return active_images
    filters = [
        ("owner", context.session.project_id),
        ("visibility", "public"),
        ("visibility", "shared"),
    ]
    if len(active_images) < IMAGES_MAX:
        parts = [
            [image for image in active_images if image[name] == value] for name, value in filters
        ]
    else:  # Other projects' images may have filled the single listing.
        parts = await asyncio.gather(*(listed(f"{name}={value}") for name, value in filters))
    return list({image["id"]: image for part in parts for image in part}.values())
