"""What every part of the image service works with: clock, database, policy, volumes, settings, scratch space."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import NamedTuple

from core.api.app import uuid_text
from core.auth.policy import Policy
from core.env import Env
from core.sql.callbacks import Callbacks
from core.sql.database import Database
from imaged.settings import Settings
from volume.contract import Volumes

STORE = "ringstack"  # the one store there is, as the API names stores


class Service(NamedTuple):
    """The composition of one image service.

    `node` is this machine; `owner` names this process among all that there ever were: what it has begun is its own until its lease ends.
    """

    env: Env
    database: Database
    policy: Policy
    volumes: Volumes
    settings: Settings
    scratch: Path
    node: str
    owner: str
    callbacks: Callbacks
    woken: asyncio.Event

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def wake(self) -> None:
        """There is something to do: called after the transaction that wrote it."""
        self.woken.set()

    def new_id(self) -> str:
        """A random UUID."""
        return uuid_text(self.env)

    def new_volume_id(self) -> str:
        """A name for a volume that is to hold an image's bytes. It has nothing to do with any id that clients know."""
        return f"image-{uuid_text(self.env)}"
