"""Ids of resources: a UUID, or any short text, which becomes one that depends on who has written it. Pure."""

from __future__ import annotations

from typing import Any
from uuid import UUID, uuid5

from meterd.metrics.fault import wrong_value
from meterd.metrics.validators import Check, Path, uuid_text

NAMESPACE = UUID("0a7a15ff-aa13-4ac2-897c-9bdf30ce175b")  # the same in every Gnocchi
CHARS_MAX = 289


def resource_id(value: str, creator: str) -> str:
    """The UUID that a text stands for. Raises ValueError."""
    if "/" in value or "\0" in value:
        raise ValueError("'/' is not supported in resource id")
    found = uuid_text(value)
    if found is not None:
        return found
    if len(value) > CHARS_MAX:
        raise ValueError(f"transformable resource id >{CHARS_MAX} max allowed characters")
    try:
        return str(uuid5(NAMESPACE, f"{value}\0{creator}"))
    except UnicodeEncodeError:
        raise ValueError("resource id is not a text") from None


def id_by(creator: str) -> Check:
    """The check of an id that somebody names."""

    def check(value: Any, path: Path = ()) -> str:
        if not isinstance(value, str):
            raise wrong_value("expected str", path)
        try:
            return resource_id(value, creator)
        except ValueError as error:
            raise wrong_value(str(error), path) from None

    return check
