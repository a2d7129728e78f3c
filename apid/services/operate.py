"""Construction of the operator API over the storage cluster and the other APIs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from apid.operate.app import PREFIX, TYPE, create_app
from apid.operate.rules import RULES
from apid.operate.service import Service
from authd.authentication import authenticator
from authd.service import Service as Authority
from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.installation import Config, Installation, api_url
from store.cluster import Cluster


class OperatorParts(NamedTuple):
    """The operator API and its background loop, which runs until cancelled."""

    app: App
    loop: Callable[[], Awaitable[None]]


def open_operator_api(
    identity_service: Authority,
    installation: Installation,
    config: Config,
    cluster: Cluster,
    others: Sequence[App],
) -> OperatorParts:
    """Build the operator API.

    It queries the applications in `others` about networks and servers.
    """
    apps = InProcessClient()
    apps.add(*others)
    policy = Policy(RULES, installation.policy / "operate.yaml")
    service = Service(identity_service.env, installation, cluster, policy, apps)
    app = create_app(service, authenticator(identity_service, TYPE, PREFIX), api_url(config))
    return OperatorParts(app, service.record_capacity)
