"""Construction of an image service for the in-process harnesses."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from core.auth.policy import Policy
from core.env import Env
from core.jobs.worker import Finish, JobHandler, Worker
from core.settings.image import ImageSettings
from core.sql.callbacks import Callbacks
from core.sql.database import Connection, Database
from core.sql.schema_upgrade import migrate
from imaged import job_queue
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


def skip_hashing(worker: Worker[Any, Any]) -> None:
    """Complete hash jobs at once. A gigabyte takes seconds, and `tests/unit/imaged` covers them."""

    async def finish(db: Connection) -> None:
        pass

    async def complete(service: Service, job: object) -> Finish:
        return finish

    worker._handlers = {**worker._handlers, job_queue.HASH: JobHandler(complete)}
