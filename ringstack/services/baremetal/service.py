"""The state of the bare-metal service."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from authd.vault import Vault
from blockd.volume_api import VolumeAPI
from core.outside_effects import OutsideEffects
from core.service.base import BaseService
from core.sql.database import Connection
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI
from ringstack.services.baremetal.tables import NodeRow

NodeObserver = Callable[[Connection, NodeRow], Awaitable[None]]


@dataclass
class Hooks:
    """The callbacks through which the conductor reaches the packages above it.

    Attributes:
        node_changed: Called in the transaction of each change to a node, with the new row.
        node_deleted: Called in the transaction that deletes a node, before the deletion.
    """

    node_changed: list[NodeObserver] = field(default_factory=list)
    node_deleted: list[NodeObserver] = field(default_factory=list)


@dataclass(frozen=True)
class Service(BaseService):
    """The bare-metal service and the APIs of the services below it."""

    networks: PortAPI
    images: ImageAPI
    vault: Vault
    volumes: VolumeAPI = field(kw_only=True)
    cluster_key: bytes = field(kw_only=True, repr=False)  # Derives export keys.
    hooks: Hooks = field(default_factory=Hooks, kw_only=True)
    outside_effects: OutsideEffects = field(default_factory=OutsideEffects, kw_only=True)
    ipxe_iso_url: str = field(default="", kw_only=True)

    def seal(self, node_id: str, secret: str) -> str:
        """Encrypt a secret and bind it to a node."""
        return self.vault.encrypt(f"baremetal/{node_id}", secret).hex()

    def unseal(self, node_id: str, sealed: str) -> str:
        """Decrypt the result of `seal`."""
        return self.vault.decrypt(f"baremetal/{node_id}", bytes.fromhex(sealed))
