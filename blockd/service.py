"""Shared dependencies of block storage: database, policy, volumes and images."""

from __future__ import annotations

from dataclasses import dataclass, field

from authd.assignment.owners import IsOwnerActive
from blockd.contract import Chunks, Nodes
from core.service.base import BaseService
from core.sql.callbacks import Callbacks
from imaged.image_api import ImageAPI
from volume.contract import Volumes

ZONE = "nova"  # The single availability zone, under the default name that clients expect.
BACKEND = "ringstack"
GIB = 1 << 30


@dataclass(frozen=True)
class Service(BaseService):
    """Dependencies and state of one Block Storage service."""

    volumes: Volumes
    nodes: Nodes
    images: ImageAPI
    chunks: Chunks
    is_owner_active: IsOwnerActive  # Decides whether a volume transfer can be accepted.
    callbacks: Callbacks = field(default_factory=Callbacks)

    @property
    def host(self) -> str:
        """The name of the single backend, as shown to administrators."""
        return f"{self.node}@{BACKEND}"

    @property
    def pool(self) -> str:
        """The name of the backend's single pool, which is the object store."""
        return f"{self.host}#{BACKEND}"
