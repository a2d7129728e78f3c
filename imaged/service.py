"""Shared state of the image service: database, policy, volumes and settings."""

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

STORE = "ringstack"  # API name of the only store.


class Service(NamedTuple):
    """Dependencies of one image service process.

    `node` is this machine. `owner` uniquely identifies this process, which owns the jobs that it
    starts until their leases expire.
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
        """Return microseconds since 1970 UTC on the clock shared by all API processes."""
        return self.database.now_us(self.env.wall_us())

    def wake(self) -> None:
        """Wake the worker. Called after a transaction that queued a job commits."""
        self.woken.set()

    def new_id(self) -> str:
        """Return a random UUID."""
        return uuid_text(self.env)

    def new_volume_id(self) -> str:
        """Return a new name for an image's volume, unrelated to any client-visible ID."""
        return f"image-{uuid_text(self.env)}"
