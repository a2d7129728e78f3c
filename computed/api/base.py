"""The base class of the Compute API's handlers."""

from __future__ import annotations

from computed.server_api import ServerAPI
from computed.service import Service


class Resource:
    """The handlers for one resource type or group of actions."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database
        self._server_api = ServerAPI(service)
