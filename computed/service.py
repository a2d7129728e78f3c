"""Shared dependencies of the compute service.

These include the database, the policy, the underlying services and change notifications.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from authd.vault import Vault
from blockd.volume_api import VolumeAPI
from computed.bare_metal import BareMetalDriver
from computed.remote import HostAgents
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.service_token import SERVICE, on_behalf
from core.notifier import NotifierRegistry
from core.service.base import BaseService
from core.sql.outage import HEARTBEAT_TIMEOUT_US
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI

DEFAULT_ZONE = "nova"  # Zone of hosts that no aggregate assigns to another zone.
DOWN_AFTER_US = HEARTBEAT_TIMEOUT_US  # A host that has not reported for this long is down.

# Takes a request, its path segments and the guest's `MetadataInputs`. Returns an `ApiResponse`.
Ec2Metadata = Callable[..., Awaitable[Any]]


@dataclass(frozen=True)
class Service(BaseService):
    """The dependencies and notification state of one compute service."""

    networks: PortAPI
    volumes: VolumeAPI
    images: ImageAPI
    agents: HostAgents
    apps: InProcessClient  # Client for the other APIs, used by the proxy endpoints.
    vault: Vault  # Encrypts config drive secrets.
    # Signals that a host's desired state has changed.
    desired_state_changed: NotifierRegistry = field(default_factory=NotifierRegistry)
    # Signals that a server's observed state has changed.
    observed_state_changed: NotifierRegistry = field(default_factory=NotifierRegistry)

    # Serves the EC2 metadata paths, if the EC2 service is running. It has at most one item.
    ec2_metadata: list[Ec2Metadata] = field(default_factory=list)
    # The driver for bare-metal servers, if that service is running. It has at most one item.
    bare_metal: list[BareMetalDriver] = field(default_factory=list)

    def context(self, project_id: str = "", user_id: str = "") -> RequestContext:
        """Return a request context in which background work acts as a user with the member role.

        Without `project_id`, return a context with the compute service's own identity.
        """
        identity = on_behalf(project_id, user_id) if project_id else SERVICE
        return RequestContext(self.policy, identity)
