"""Shared state of the image service: database, policy, volumes and settings."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from core.service.base import BaseService, Component
from core.settings.image import ImageSettings
from core.sql.callbacks import Callbacks
from volume.contract import Volumes

STORE = "ringstack"  # API name of the only store.


@dataclass(frozen=True)
class Service(BaseService):
    """Dependencies of one image service process.

    `owner` uniquely identifies this process, which owns the jobs that it
    starts until their leases expire.
    """

    volumes: Volumes
    settings: ImageSettings
    scratch: Path
    owner: str
    callbacks: Callbacks

    def new_volume_id(self) -> str:
        """Return a new name for an image's volume, unrelated to any client-visible ID."""
        return f"image-{self.new_id()}"


Handlers = Component[Service]
