"""What every part of the compute service works with: tables, policy, the services below, and whom to wake."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from authd.credential.vault import Vault
from blockd.volume_api import VolumeAPI
from computed.remote import Daemons
from core.api.app import uuid_text
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import SERVICE, on_behalf
from core.env import Env
from core.notifier import Feeds
from core.sql.database import Database
from core.sql.outage import HEARTBEAT_TIMEOUT_US
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI

ZONE = "nova"  # the zone of hosts that no aggregate gives another
DOWN_AFTER_US = HEARTBEAT_TIMEOUT_US  # a host that has not reported for so long is down


@dataclass(frozen=True)
class Service:
    """One compute service."""

    env: Env
    database: Database
    policy: Policy
    networks: PortAPI
    volumes: VolumeAPI
    images: ImageAPI
    daemons: Daemons
    apps: InProcessClient  # of the neighbours, for what Compute only passes on
    vault: Vault  # encrypts the secrets of config drives
    node: str = "localhost"
    woken: asyncio.Event = field(default_factory=asyncio.Event)
    wanted: Feeds = field(default_factory=Feeds)  # what a host is to have has changed
    reported: Feeds = field(default_factory=Feeds)  # a host has reported something new of a server

    def context(self, project_id: str = "", user_id: str = "") -> RequestContext:
        """For what a user's request goes on to do without him, with no more rights than a member's; or for what the service does itself."""
        identity = on_behalf(project_id, user_id) if project_id else SERVICE
        return RequestContext(self.policy, identity)

    def now_us(self) -> int:
        """Microseconds since 1970 UTC, by the clock that all API processes share."""
        return self.database.now_us(self.env.wall_us())

    def new_id(self) -> str:
        """A fresh UUID."""
        return uuid_text(self.env)

    def wake(self) -> None:
        """There is new work: called after the transaction that wrote it. Hosts hear of changes of servers by `servers.change`."""
        self.woken.set()
