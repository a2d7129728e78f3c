"""Registry of the resource handlers that the Compute API serves."""

from __future__ import annotations

from collections.abc import Callable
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
from computed.api.network_proxy import NetworkProxy
from computed.api.quotas_usage import Limits, Quotas, Usage
from computed.api.server_actions import ServerActions
from computed.api.server_metadata import Metadata, Password, Tags
from computed.api.servers import Servers
from computed.api.services import LegacyHosts, Services, Zones
from computed.api.volume_proxy import VolumeProxy
from computed.service import Service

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
