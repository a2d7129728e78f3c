"""The dependencies of the data processing service."""

from __future__ import annotations

from dataclasses import dataclass

from authd.identity_api import IdentityAPI
from core.service.base import BaseService
from ringstack.services.managed_guests.guest_api import GuestAPI
from store.contract import Store
from store.upload_journal import UploadCleanup


@dataclass(frozen=True)
class Service(BaseService):
    """The state of the service in one API process. The simulator has no `store`."""

    identity: IdentityAPI
    guests: GuestAPI
    store: Store | None
    abort_uploads: UploadCleanup | None
    region: str
