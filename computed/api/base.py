"""The base class of the Compute API's handlers."""

from __future__ import annotations

from computed.server_api import ServerAPI
from computed.service import Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.rpc.service_server import CALLER
from core.service.base import Component


def check_internal(call: ApiRequest, name: str) -> None:
    """Reject the field `name`, which Nova's API lacks, unless another service sent it.

    Such fields provide EC2's behaviour to the EC2 API and to orchestration.
    """
    if CALLER not in call.request.context:
        raise bad_request(f"Additional properties are not allowed ('{name}' was unexpected)")


class Resource(Component[Service]):
    """The handlers for one resource type or group of actions."""

    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._server_api = ServerAPI(service)
