"""Shared dependencies of block storage: database, policy, volumes and images."""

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

ZONE = "nova"  # The single availability zone, under the default name that clients expect.
BACKEND = "ringstack"
GIB = 1 << 30


@dataclass(frozen=True)
class Service:
    """Dependencies and state of one Block Storage service."""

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
        """The name of the single backend, as shown to administrators."""
        return f"{self.node}@{BACKEND}"

    @property
    def pool(self) -> str:
        """The name of the backend's single pool, which is the object store."""
        return f"{self.host}#{BACKEND}"

    def now_us(self) -> int:
        """Return microseconds since the Unix epoch, on the clock of all API processes."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """Return a new UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """Wake the job worker. Call this after the transaction that queued a job."""
        self.woken.set()
