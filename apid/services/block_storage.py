"""Construction of the block storage service, its API and its worker."""

from __future__ import annotations

from dataclasses import dataclass

from apid.remote import Remote
from authd.authentication import authenticator
from authd.service import Service as Authority
from blockd.app import PREFIX, create_app, create_worker, prepare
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
class BlockStorageParts:
    """The block storage APIs, service and worker."""

    app: App
    api: VolumeAPI
    service: Service
    worker: Worker[Service]


async def open_block_storage(
    identity_service: Authority,
    remote: Remote,
    installation: Installation,
    config: Config,
    images: ImageAPI,
    callbacks: Callbacks,
) -> BlockStorageParts:
    """Migrate the tables and build the block storage service.

    The caller must run `worker.run_forever`.
    """
    env, api = identity_service.env, api_url(config)
    service = Service(
        env,
        identity_service.database,
        Policy(RULES, installation.policy / "block.yaml"),
        remote.volumes_of(BLOCK_STORAGE),
        remote.nodes,
        images,
        remote.chunks,
        config.node,
        callbacks,
    )
    await prepare(service)
    app = create_app(service, authenticator(identity_service, TYPE, PREFIX), api)
    return BlockStorageParts(app, VolumeAPI(service), service, create_worker(service))
