"""The dependencies of the EC2 service."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from core.api.in_process_client import InProcessClient
from core.service.base import BaseService


@dataclass(frozen=True)
class Service(BaseService):
    """The state of the EC2 service in one API process.

    Attributes:
        apps: The client of the OpenStack APIs.
        account_number_of: Returns a project's AWS account number.
    """

    apps: InProcessClient
    account_number_of: Callable[[str], Awaitable[str]]
    region: str
