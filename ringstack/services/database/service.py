"""The state of the database service."""

from __future__ import annotations

from dataclasses import dataclass, field

from authd.vault import Vault
from blockd.volume_api import VolumeAPI
from computed.server_api import ServerAPI
from core.service.base import BaseService
from core.settings.databases import DatabasesSettings
from networkd.port_api import PortAPI
from ringstack.services.database.tables import BILLED_KINDS, backup, instance
from ringstack.services.managed_guests.guest_api import GuestAPI


@dataclass(frozen=True)
class Service(BaseService):
    """The database service and the APIs of the services below it."""

    guests: GuestAPI
    servers: ServerAPI
    volumes: VolumeAPI
    networks: PortAPI
    vault: Vault
    settings: DatabasesSettings
    # The instances that the reconciler visits next. Its periodic sweep covers lost entries.
    pending_ids: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.database.billed_resources += [
            (kind, instance.c[column], instance.c.project_id)
            for column, kind in BILLED_KINDS.items()
        ]
        self.database.billed_resources += [
            ("volume", backup.c.stored_id, backup.c.project_id),
            ("snapshot", backup.c.snapshot_id, backup.c.project_id),
        ]

    def wake_instance(self, instance_id: str) -> None:
        """Request a reconcile pass for an instance and its replica set."""
        self.pending_ids.add(instance_id)
        self.wake()

    def seal(self, project_id: str, secret: str) -> str:
        """Encrypt a secret. It is bound to the project, so that a branch can copy it."""
        return self.vault.encrypt(f"database/{project_id}", secret).hex()

    def unseal(self, project_id: str, sealed: str) -> str:
        """Decrypt the result of `seal`."""
        return self.vault.decrypt(f"database/{project_id}", bytes.fromhex(sealed))
