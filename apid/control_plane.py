"""Assembly of the control plane: all services on one database.

The caller supplies the storage and compute backends. The API process passes the real daemons, and
the simulator passes simulated ones.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from apid.check.checker import Checker
from apid.check.repair import Services
from apid.iam.app import open_iam
from apid.remote import Remote
from apid.services import block_storage, compute, image, network, orchestration
from apid.services import telemetry as meters
from authd import purge
from authd.app import create_app
from authd.service import Service
from blockd.operations import stale_exports
from computed.console_proxy import ConsoleProxy
from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.installation import Config, Installation, api_url
from core.sql.callbacks import Callbacks
from imaged.image_api import ImageAPI
from meterd.collection.requests import RequestCounter


class ControlPlane(NamedTuple):
    """All APIs, their background loops and the consistency checker.

    The loops run until they are cancelled.
    """

    apps: Sequence[App]
    loops: Sequence[Callable[[], Awaitable[None]]]
    checker: Checker
    consoles: ConsoleProxy
    requests: RequestCounter  # For the caller that mounts the APIs.


async def compose(
    identity_service: Service, remote: Remote, installation: Installation, config: Config
) -> ControlPlane:
    """Migrate the tables of all services and assemble the control plane.

    The caller must run the returned `loops`.
    """
    apps_client, callbacks = InProcessClient(), Callbacks()
    network_service = await network.open_networks(identity_service, installation, config, callbacks)
    image_service = await image.open_images(
        identity_service, remote, installation, config, callbacks
    )
    image_api = ImageAPI(image_service.service)
    block_service = await block_storage.open_block_storage(
        identity_service, remote, installation, config, image_api, callbacks
    )
    dependencies = compute.ComputeDependencies(
        network_service.api, block_service.api, image_api, apps_client, callbacks
    )
    compute_service = await compute.open_compute(
        identity_service, remote, installation, config, dependencies
    )
    stack_service = await orchestration.open_orchestration(
        identity_service, installation, config, apps_client
    )
    telemetry = await meters.open_telemetry(
        identity_service, remote, installation, config, apps_client
    )
    apps = [
        create_app(identity_service, api_url(config)),
        image_service.app,
        block_service.app,
        network_service.app,
        compute_service.app,
        compute_service.placement,
        stack_service.app,
        stack_service.query_app,
        *open_iam(identity_service, installation, config),
        *telemetry.apps,
    ]
    apps_client.add(*apps)
    loops = [
        lambda: purge.run_forever(identity_service),
        image_service.worker.run_forever,
        block_service.worker.run_forever,
        lambda: stale_exports.run_forever(block_service.service),
        compute_service.worker.run_forever,
        stack_service.worker.run_forever,
        *telemetry.loops,
    ]
    services = Services(compute_service.service, block_service.service, image_service.service)
    return ControlPlane(
        apps,
        loops,
        Checker(services),
        ConsoleProxy(compute_service.service, identity_service.revoked.revoked),
        RequestCounter(telemetry.service),
    )
