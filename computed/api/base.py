"""The base class of the Compute API's handlers."""

from __future__ import annotations

from computed.server_api import ServerAPI
from computed.service import Service
from core.service.base import Component


class Resource(Component[Service]):
    """The handlers for one resource type or group of actions."""

    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._server_api = ServerAPI(service)
