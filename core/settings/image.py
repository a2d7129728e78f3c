"""The `[image]` table. Pure."""

from __future__ import annotations

import ipaddress
import re
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

Bytes = Annotated[int, Meta(ge=1, le=1 << 50)]
GIB = 1 << 30
ALL_ROLES, NO_ROLES = "@", "!"

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class PropertyRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Regular expression for property names, with the roles allowed for each verb."""

    pattern: str
    create: tuple[str, ...] = (NO_ROLES,)
    read: tuple[str, ...] = (NO_ROLES,)
    update: tuple[str, ...] = (NO_ROLES,)
    delete: tuple[str, ...] = (NO_ROLES,)

    def __post_init__(self) -> None:
        try:
            re.compile(self.pattern)
        except re.error as error:
            raise ValueError(
                f"{self.pattern!r} is not a valid regular expression: {error}"
            ) from None


class ImageSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Size limits, import sources and property protection of images."""

    image_bytes_max: Annotated[Bytes, Meta(description="The maximum image size, in bytes.")] = (
        1024 * GIB
    )
    conversion_bytes_max: Annotated[
        Bytes,
        Meta(
            description="The scratch space for conversions, in bytes. A larger image gets no raw "
            "copy."
        ),
    ] = 64 * GIB
    members_max: Annotated[
        int,
        Meta(
            ge=0,
            le=10_000,
            description="The maximum number of projects that an image is shared with.",
        ),
    ] = 128
    download_allow: Annotated[
        tuple[str, ...],
        Meta(
            description="The non-public networks, such as `10.1.0.0/16`, that `web-download` may "
            "access."
        ),
    ] = ()
    download_ports: Annotated[
        tuple[Annotated[int, Meta(ge=1, le=65_535)], ...],
        Meta(description="The ports that `web-download` may access in addition to 80 and 443."),
    ] = ()
    default_visibility: Annotated[
        Literal["community", "public", "private", "shared"],
        Meta(
            description="The visibility of an image that specifies none: `private`, `shared`, "
            "`community` or `public`."
        ),
    ] = "shared"
    property_protection: Annotated[
        tuple[PropertyRule, ...],
        Meta(
            description="An ordered list of rules. Each has a `pattern` and the roles for "
            "`create`, `read`, `update` and `delete` (`@` for all users, `!` for none)."
        ),
    ] = ()

    def __post_init__(self) -> None:
        try:
            self.networks()
        except ValueError as error:
            raise ValueError(f"download_allow is invalid: {error}") from None

    def networks(self) -> tuple[Network, ...]:
        """Return `download_allow` as IP networks."""
        return tuple(ipaddress.ip_network(text) for text in self.download_allow)
