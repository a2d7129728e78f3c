"""The state of the load balancer service."""

from __future__ import annotations

from dataclasses import dataclass, field

from core.notifier import NotifierRegistry
from core.service.base import BaseService
from networkd.balancer_api import BalancerPortAPI
from networkd.port_api import PortAPI
from ringstack.services.key_manager.secret_api import SecretAPI


@dataclass(frozen=True)
class Service(BaseService):
    """The load balancer service and the APIs of the services below it."""

    networks: PortAPI
    secrets: SecretAPI
    ports: BalancerPortAPI
    # Wakes a host's long poll, by host name.
    host_changes: NotifierRegistry = field(default_factory=NotifierRegistry)
