"""The `[metrics]` table, which places the Prometheus endpoint. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec

DEFAULT_PORT = 9480


class MetricsSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The address at which Prometheus scrapes this node."""

    port: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=65535,
            description=(
                f"The port of `/metrics`. With 0, a cloud on the default ports uses {DEFAULT_PORT} "
                "if it is free. Any other cloud chooses a free port once and keeps it."
            ),
            extra={"option": "--metrics-port"},
        ),
    ] = 0
    listen: Annotated[
        str,
        msgspec.Meta(description="The address of `/metrics`. Empty means the top-level `listen`."),
    ] = ""
