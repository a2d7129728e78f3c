"""Construction of the network service and its API."""

from __future__ import annotations

from dataclasses import dataclass

from authd.authentication import authenticator
from authd.service import Service as Authority
from core.api.app import App
from core.auth.policy import Policy
from core.installation import Config, Installation, api_url
from core.sql.callbacks import Callbacks
from networkd.app import PREFIX, create_app, prepare
from networkd.port_api import PortAPI
from networkd.rules import RULES
from networkd.service import Service

TYPE = "network"


@dataclass(frozen=True)
class NetworkParts:
    """The public network API and the internal port API for other services."""

    app: App
    api: PortAPI


async def open_networks(
    identity_service: Authority, installation: Installation, config: Config, callbacks: Callbacks
) -> NetworkParts:
    """Migrate the tables and build the network service."""
    service = Service(
        identity_service.env,
        identity_service.database,
        Policy(RULES, installation.policy / "network.yaml"),
        node=config.node,
        callbacks=callbacks,
    )
    await prepare(service)
    address = api_url(config)
    app = create_app(service, authenticator(identity_service, TYPE, PREFIX), address)
    return NetworkParts(app, PortAPI(service))
