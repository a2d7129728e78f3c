"""Lookup of the images to which a template's Systems Manager parameters resolve."""

from __future__ import annotations

from typing import Any

import msgspec

from core.api.context import RequestContext
from core.errors import Refused, Unavailable
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.template import image_parameters


async def load(service: Service, caller: RequestContext, sources: Any) -> dict[str, str]:
    """Return image IDs by parameter name, or {} if the JSON value `sources` uses no parameter.

    Raises:
        Refused, Unavailable: The images cannot be listed with the caller's rights.
    """
    if image_parameters.USAGE.search(msgspec.json.encode(sources)) is None:
        return {}
    project_id, images = caller.identity.project_id, []
    for scope in ("visibility=public", f"owner={project_id}"):
        page: Any = {"next": f"/v2/images?status=active&limit=1000&{scope}"}
        while "next" in page:
            status, page = await service.apps.request(caller, "GET", f"/image{page['next']}")
            if status >= 300:
                text = f"Cannot list the images for Systems Manager parameters (HTTP {status})."
                raise (Unavailable if status >= 500 else Refused)("Images", text)
            images += page["images"]
    return image_parameters.images_by_name(images, project_id)
