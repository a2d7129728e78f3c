"""Construction of the compute service, its APIs and its worker."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from apid.remote import Remote
from authd.authentication import authenticator
from authd.service import Service as Authority
from blockd.volume_api import VolumeAPI
from computed.app import PREFIX, create_app, create_worker, prepare
from computed.placement import app as placement
from computed.rules import RULES
from computed.service import Service
from computed.subscriptions import subscribe
from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.installation import Config, Installation, api_url
from core.jobs.worker import Worker
from core.sql.callbacks import Callbacks
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI

TYPE = "compute"
PLACEMENT_TYPE = "placement"


class ComputeDependencies(NamedTuple):
    """The in-process services that compute calls within its transactions."""

    networks: PortAPI
    volumes: VolumeAPI
    images: ImageAPI
    apps: InProcessClient
    callbacks: Callbacks


@dataclass(frozen=True)
class ComputeParts:
    """The compute and placement APIs, the service and its worker."""

    app: App
    placement: App
    service: Service
    worker: Worker[Service]


async def open_compute(
    identity_service: Authority,
    remote: Remote,
    installation: Installation,
    config: Config,
    dependencies: ComputeDependencies,
) -> ComputeParts:
    """Migrate the tables and build the compute service.

    The caller must run `worker.run_forever`.
    """
    env, api = identity_service.env, api_url(config)
    service = Service(
        env,
        identity_service.database,
        Policy(RULES, installation.policy / "compute.yaml"),
        dependencies.networks,
        dependencies.volumes,
        dependencies.images,
        remote.daemons,
        dependencies.apps,
        identity_service.vault,
        config.node,
    )
    await prepare(service)
    subscribe(service, dependencies.callbacks)
    app = create_app(service, authenticator(identity_service, TYPE, PREFIX), api)
    placement_auth = authenticator(identity_service, PLACEMENT_TYPE, placement.PREFIX)
    return ComputeParts(
        app, placement.create_app(service, placement_auth, api), service, create_worker(service)
    )
