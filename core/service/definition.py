"""The declaration of a control-plane service and of its APIs.

Each service package has one `DEFINITION` in its `app` module, and one line in
`ringstack.apid.services`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

import sqlalchemy as sa

from core.api.app import IDENTITY, ApiConventions, App, Authenticate
from core.api.route import Route, RouteTable
from core.auth.policy import Policy, PolicyFile
from core.env import Env
from core.jobs.worker import Worker
from core.service.context import CatalogEntry, ServiceContext
from core.sql.database import Connection, Schema


class ServiceState(Protocol):
    """The attributes that an API needs from its service. `BaseService` has them."""

    @property
    def env(self) -> Env:
        """The source of time and randomness."""
        ...

    @property
    def policy(self) -> Policy:
        """The service's main policy."""
        ...


S = TypeVar("S", bound=ServiceState)


@dataclass(frozen=True)
class ApiDefinition(Generic[S]):
    """One HTTP API of a service.

    Attributes:
        prefix: The first segment of the API's paths, such as `/volume`.
        policy: The rules that the routes name.
        routes: Returns the routes, with paths relative to `prefix`.
        catalog: The API's entries in the Identity catalog.
        conventions: The error format, the microversions and CORS support.
        unimplemented: Upstream paths that the API rejects as not implemented.
        app_class: A subclass of `App`, if the API rewrites requests or responses.
        authenticator: Returns the API's authenticator, given the one for tokens. It is needed only
            if the API accepts other credentials.
    """

    prefix: str
    policy: PolicyFile
    routes: Callable[[S], list[Route]]
    catalog: Sequence[CatalogEntry] = ()
    conventions: ApiConventions = IDENTITY
    unimplemented: tuple[str, ...] = ()
    app_class: type[App] = App
    authenticator: Callable[[ServiceContext, Authenticate], Authenticate] | None = None

    @property
    def service_type(self) -> str:
        """The name of the API in the access rules of application credentials."""
        return self.catalog[0].type if self.catalog else self.prefix[1:]

    def create_app(
        self, service: S, authenticate: Authenticate, address: str, policy: Policy | None = None
    ) -> App:
        """Create the API's application.

        `address` (`http://host:port`) is the base URL for requests without a valid Host header.
        `policy` defaults to the service's main policy.
        """
        return self.app_class(
            service.env,
            RouteTable(self.routes(service), unimplemented=self.unimplemented),
            prefix=self.prefix,
            policy=policy or service.policy,
            authenticate=authenticate,
            address=address,
            conventions=self.conventions,
        )


@dataclass(frozen=True)
class ServiceDefinition(Generic[S]):
    """A control-plane service.

    Attributes:
        open: Creates the service's state, after its tables are migrated. It gets the APIs of lower
            services with `context.require`, and offers its own with `context.provide`.
        apis: The service's HTTP APIs.
        schema: The service's tables and migrations.
        worker: Returns the worker for the service's background jobs.
        loops: Further background loops, which run until they are cancelled.
        heartbeat_column: The column with the time of each host's last report, from which the API
            process derives its own downtime.
        disable_blocker: Returns the reason why the service cannot be disabled now, or None. It is
            needed if the service protects resources of other services, as servers do with ports.
    """

    open: Callable[[ServiceContext], Awaitable[S]]
    apis: Sequence[ApiDefinition[S]]
    schema: Schema | None = None
    worker: Callable[[S], Worker[Any, Any]] | None = None
    loops: Sequence[Callable[[S], Awaitable[None]]] = ()
    heartbeat_column: sa.ColumnElement[int] | None = None
    disable_blocker: Callable[[Connection], Awaitable[str | None]] | None = None
