"""Registry of the resource handlers that the Compute API serves, and their error statuses."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from computed.api.agent_rpc import HostAgentApi
from computed.api.aggregates import Aggregates, ServerGroups
from computed.api.attachments import Interfaces, VolumeAttachments
from computed.api.events import Events
from computed.api.flavors import Flavors
from computed.api.hypervisors import Hypervisors
from computed.api.image_proxy import ImageProxy
from computed.api.instance_actions import Consoles, Diagnostics, InstanceActions, Migrations
from computed.api.keypairs import Keypairs
from computed.api.live_migrations import ServerMigrations
from computed.api.network_proxy import NetworkProxy
from computed.api.quotas_usage import Limits, Quotas, Usage
from computed.api.server_actions import ServerActions
from computed.api.server_metadata import Metadata, Password, Tags
from computed.api.servers import Servers
from computed.api.services import LegacyHosts, Services, Zones
from computed.api.volume_proxy import VolumeProxy
from computed.service import Service
from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.route import Route
from core.errors import Refused

RESOURCES: tuple[Callable[[Service], Any], ...] = (
    HostAgentApi,
    Servers,
    ServerActions,
    Metadata,
    Tags,
    Password,
    VolumeAttachments,
    Interfaces,
    InstanceActions,
    Migrations,
    ServerMigrations,
    Consoles,
    Diagnostics,
    Flavors,
    Keypairs,
    Services,
    Hypervisors,
    LegacyHosts,
    Zones,
    Aggregates,
    ServerGroups,
    Quotas,
    Limits,
    Usage,
    Events,
    ImageProxy,
    NetworkProxy,
    VolumeProxy,
)

STATUS_BY_CODE = {
    "ComputeForbidden": 403,
    "ItemNotFound": 404,
    "ConflictingRequest": 409,
}


def with_faults(route: Route) -> Route:
    """Return a route that converts the errors of `computed.errors` to faults.

    `App` responds to OverQuota with 403, and to any other Refused with 400. That includes an
    untranslated NotFound or Conflict from another service.
    """

    @wraps(inspect.unwrap(route.handler))  # The access matrix finds actions through `__wrapped__`.
    async def handle(call: ApiRequest) -> Any:
        try:
            return await route.handler(call)
        except Refused as error:
            if error.code not in STATUS_BY_CODE:
                raise
            cause = error.__cause__ if isinstance(error.__cause__, Refused) else error
            raise Fault(STATUS_BY_CODE[error.code], error.message, code=cause.code) from None

    return route._replace(handler=handle)
