"""The `[compute]` table. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta


class ComputeSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Automatic evacuation of servers from failed hosts."""

    automatic_evacuation: Annotated[
        bool,
        Meta(
            description="Evacuate the servers with the metadata `HA_Enabled=True` when their host "
            "is confirmed dead. This requires at least three nodes."
        ),
    ] = True
    evacuate_after_s: Annotated[
        int,
        Meta(
            ge=20,
            le=86_400,
            description="The seconds without a heartbeat after which a host can count as dead. "
            "Outages of the database or the API are not counted.",
        ),
    ] = 60
    evacuate_after_shutdown_s: Annotated[
        int,
        Meta(
            ge=0,
            description="The longer wait for a host that was shut down cleanly, so that a reboot "
            "or an upgrade moves no server. Values below `evacuate_after_s` mean no extra wait.",
        ),
    ] = 900
