"""Construction of an image service for the in-process harnesses."""

from __future__ import annotations

from pathlib import Path

from core.auth.policy import Policy
from core.env import Env
from core.settings.image import ImageSettings
from core.sql.callbacks import Callbacks
from core.sql.database import Database
from core.sql.schema_upgrade import migrate
from imaged.migrations import SCHEMA
from imaged.rules import RULES
from imaged.service import Service
from volume.contract import Volumes


async def open_image_service(
    env: Env,
    database: Database,
    volumes: Volumes,
    *,
    data: Path,
    policy_file: Path,
    node: str,
    callbacks: Callbacks,
    settings: ImageSettings | None = None,
) -> Service:
    """Migrate the tables and return an image service without default metadata definitions."""
    await migrate(database, SCHEMA)
    return Service(
        env,
        database,
        Policy(RULES, policy_file),
        node,
        volumes,
        settings or ImageSettings(),
        data / "scratch" / "image",
        f"{node}/{env.random_bytes(8).hex()}",
        callbacks,
    )
