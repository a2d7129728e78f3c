"""Shared dependencies of telemetry: database, policies, measures and API clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from authd.assignment.owners import IsOwnerActive
from core.api.context import RequestContext
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.outside_effects import OutsideEffects
from core.rpc.queue_events import InternalClient
from core.service import base
from core.sql.database import Connection
from ringstack.services.telemetry.contract import Measures
from ringstack.services.telemetry.mailer import Mailer
from ringstack.services.telemetry.query_runner import SearchLimiter

BUCKETS_MAX = 1000  # Maximum number of buckets per project that are measured individually.
# Returns the roles of a user in a project.
RolesOf = Callable[[Connection, str, str], Awaitable[frozenset[str]]]


class Account(NamedTuple):
    """A project's usage of the object store."""

    containers: int
    objects: int
    bytes: int
    # Object and byte counts of the first `BUCKETS_MAX` buckets, by name.
    buckets: Mapping[str, tuple[int, int]]


class QueueDepths(NamedTuple):
    """The meter values by project ID and queue name, and the projects that could not be read."""

    values: dict[tuple[str, str], Mapping[str, float]]
    unreadable: set[str]


# Returns the depths of the queues of some projects. Raises Unavailable.
QueueDepthsOf = Callable[[Collection[str]], Awaitable[QueueDepths]]
# Returns the usage of a project. Raises Unavailable.
AccountOf = Callable[[str], Awaitable[Account]]
# Returns the names of a project's first `BUCKETS_MAX` buckets. Raises Unavailable.
BucketsOf = Callable[[str], Awaitable[frozenset[str]]]


@dataclass(frozen=True)
class Service(base.BaseService):
    """The dependencies and shared state of the telemetry service.

    `policy` is the policy of the Metric API.
    """

    alarm_policy: Policy
    series_policy: Policy
    measures: Measures
    apps: InProcessClient  # Calls the other services through their public APIs.
    # Returns no roles for a user that has lost write access to the project.
    roles_of: RolesOf
    is_owner_active: IsOwnerActive  # Decides whether an alarm's actions run.
    policy_dir: Path | None = None  # Directory of `metering.yaml` and `prices.yaml`.
    account_of: AccountOf | None = None  # None if there is no object store.
    buckets_of: BucketsOf | None = None  # None if there is no object store.
    queue_depths_of: QueueDepthsOf | None = None  # None if there is no queue service.
    searches: SearchLimiter = field(default_factory=SearchLimiter)
    outside_effects: OutsideEffects = field(default_factory=OutsideEffects, kw_only=True)
    mailer: Mailer = field(default_factory=Mailer)
    console_url: str = "/console"  # For the links in e-mail notifications.
    queues: InternalClient | None = None  # None if the queue service is disabled.

    def context(self, project_id: str, user_id: str) -> RequestContext:
        """Return a context with member rights, for alarm actions on the owner's behalf."""
        return RequestContext(self.alarm_policy, on_behalf(project_id, user_id))


Component = base.Component[Service]
