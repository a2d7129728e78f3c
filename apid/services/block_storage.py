"""Block storage in the API process: its service over the volumes of the cloud, its neighbours, its door, its worker."""

from __future__ import annotations

from dataclasses import dataclass

from apid.remote import Remote
from authd.authentication import authenticator
from authd.service import Service as Authority
from blockd.app import PREFIX, make_app, prepare, worker_of
from blockd.rules import RULES
from blockd.service import Service
from blockd.volume_api import VolumeAPI
from core.api.app import App
from core.auth.policy import Policy
from core.installation import Config, Installation, api_url
from core.jobs.worker import Worker
from core.sql.callbacks import Callbacks
from imaged.image_api import ImageAPI
from volume.contract import BLOCK_STORAGE

TYPE = "block-storage"


@dataclass(frozen=True)
class Blocks:
    """The API, and what works beside it."""

    app: App
    api: VolumeAPI
    service: Service
    worker: Worker[Service]


async def open_blocks(
    authority: Authority,
    remote: Remote,
    installation: Installation,
    config: Config,
    images: ImageAPI,
    callbacks: Callbacks,
) -> Blocks:
    """Bring the tables up to date and put the service together; `worker.run_for_ever` is the caller's to run."""
    env, api = authority.env, api_url(config)
    service = Service(
        env,
        authority.database,
        Policy(RULES, installation.policy / "block.yaml"),
        remote.volumes_of(BLOCK_STORAGE),
        remote.nodes,
        images,
        remote.chunks,
        config.node,
        callbacks,
    )
    await prepare(service)
    app = make_app(service, authenticator(authority, TYPE, PREFIX), api)
    return Blocks(app, VolumeAPI(service), service, worker_of(service))
