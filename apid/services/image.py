"""Construction of the image service, its API and its worker."""

from __future__ import annotations

from apid.remote import Remote
from authd.authentication import authenticator
from authd.service import Service as Authority
from core.installation import Config, Installation, api_url
from core.sql.callbacks import Callbacks
from imaged.app import PREFIX, Components, create_service, open_service
from imaged.metadefs import defaults
from volume.contract import IMAGES

TYPE = "image"


async def open_images(
    identity_service: Authority,
    remote: Remote,
    installation: Installation,
    config: Config,
    callbacks: Callbacks,
) -> Components:
    """Migrate the tables and build the image service. The caller must run `worker.run_forever`."""
    address = api_url(config)
    service = await open_service(
        identity_service.env,
        identity_service.database,
        remote.volumes_of(IMAGES),
        data=installation.data,
        policy_file=installation.policy / "image.yaml",
        node=config.node,
        callbacks=callbacks,
    )
    await defaults.load(service)
    return create_service(service, authenticator(identity_service, TYPE, PREFIX), address)
