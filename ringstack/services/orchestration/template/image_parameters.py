"""Systems Manager parameters, whose only values in this cloud are image IDs. Pure.

An image's property `ssm_parameter` holds the name of the parameter that resolves to the image. A
public name (`/aws/service/…`) that no image holds resolves to the default image.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from core.image_attributes import DEFAULT_IMAGE, SSM_PROPERTY
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.resolver import UNKNOWN

PROPERTY = SSM_PROPERTY
PUBLIC_PREFIX = "/aws/service/"  # As the value of PROPERTY, it marks the default image.
NAME_CHARS_MAX = 255
TYPES = tuple(f"AWS::SSM::Parameter::Value<{name}>" for name in ("AWS::EC2::Image::Id", "String"))
USAGE = re.compile(rb"AWS::SSM::|\{\{resolve:ssm:")
DYNAMIC_REFERENCE = re.compile(r"\{\{resolve:([\w-]{1,40}):([^{}]{1,2048})\}\}")
# Image IDs by parameter name. None means that the images were not looked up.
Images = Mapping[str, str] | None


def images_by_name(images: Iterable[Mapping[str, Any]], project_id: str) -> dict[str, str]:
    """Return image IDs by parameter name, from Image API documents.

    Only the project's own images and public images count, because any project can share an image.
    The project's own image wins, and then the newest.
    """
    fallback, marked = {}, {}
    for image in sorted(images, key=lambda each: (each["owner"] == project_id, each["created_at"])):
        is_public, name = image["visibility"] == "public", image.get(PROPERTY) or ""
        if is_public and image["name"] == DEFAULT_IMAGE:
            fallback[PUBLIC_PREFIX] = image["id"]
        if (is_public or image["owner"] == project_id) and 0 < len(name) <= NAME_CHARS_MAX:
            marked[name] = image["id"]
    return fallback | marked


def lookup(images: Images, name: Any) -> Any:
    """Return the ID of a parameter's image, or UNKNOWN. Raises TemplateFault if there is none."""
    if images is None or name is UNKNOWN:
        return UNKNOWN
    image_id = images.get(name) or (name.startswith(PUBLIC_PREFIX) and images.get(PUBLIC_PREFIX))
    if not image_id:
        raise TemplateFault(
            f"Unable to fetch parameters [{name[:NAME_CHARS_MAX]}] from parameter store for this "
            f"account. Only images can be parameters: set the property {PROPERTY} of one of the "
            "project's images to that name."
        )
    return image_id


def substitute(images: Images, value: Any) -> Any:
    """Replace each `{{resolve:ssm:NAME}}` in a property value. Raises TemplateFault."""
    if isinstance(value, dict):
        return {key: substitute(images, item) for key, item in value.items()}
    if isinstance(value, list):
        return [substitute(images, item) for item in value]
    if not isinstance(value, str) or "{{resolve:" not in value:
        return value
    for service, name in DYNAMIC_REFERENCE.findall(value):
        if service != "ssm" or ":" in name:
            subject = "a parameter version" if service == "ssm" else service
            text = f"dynamic references to {subject} are not supported"
            raise TemplateFault(text, kind="NotSupported")
        if images is None:
            return UNKNOWN
    return DYNAMIC_REFERENCE.sub(lambda match: str(lookup(images, match[2])), value)
