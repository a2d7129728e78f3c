"""What every part of block storage works with: tables, policy, the volume library, images, and who hears of what."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from blockd.contract import Chunks, Nodes
from core.api.app import uuid_text
from core.auth.policy import Policy
from core.env import Env
from core.sql.callbacks import Callbacks
from core.sql.database import Database
from imaged.image_api import ImageAPI
from volume.contract import Volumes

ZONE = "nova"  # the one availability zone, by the name that clients expect of a cloud with one
BACKEND = "ringstack"
GIB = 1 << 30


@dataclass(frozen=True)
class Service:
    """One Block Storage service."""

    env: Env
    database: Database
    policy: Policy
    volumes: Volumes
    nodes: Nodes
    images: ImageAPI
    chunks: Chunks
    node: str = "localhost"
    callbacks: Callbacks = field(default_factory=Callbacks)
    woken: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def host(self) -> str:
        """The one backend, as administrators see it."""
        return f"{self.node}@{BACKEND}"

    @property
    def pool(self) -> str:
        """The one pool of it: the object store."""
        return f"{self.host}#{BACKEND}"

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """A fresh UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """There is new work: called after the transaction that wrote it."""
        self.woken.set()
