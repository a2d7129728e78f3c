"""The dependencies of the managed guests service."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from authd.vault import Vault
from computed.server_api import ServerAPI
from core.api.in_process_client import InProcessClient
from core.auth.policy import PolicyFile, Rule
from core.notifier import NotifierRegistry
from core.service.base import BaseService
from networkd.port_api import PortAPI

GATEWAY_RULE = "ringstack:managed-guests:gateway"
POLICY = PolicyFile("managed-guests.yaml", (Rule(GATEWAY_RULE, "role:service"),))


@dataclass(frozen=True)
class Service(BaseService):
    """The state of the managed guests service in one API process.

    Attributes:
        desired_changed: Wakes the long polls, by port ID.
        report_observers: The callbacks of `GuestAPI.on_report`.
    """

    servers: ServerAPI
    ports: PortAPI
    apps: InProcessClient
    vault: Vault
    desired_changed: NotifierRegistry = field(default_factory=NotifierRegistry)
    report_observers: list[Callable[[str], None]] = field(default_factory=list)
