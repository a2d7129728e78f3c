"""The context from which the services of one API process get their dependencies."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Any, Concatenate, NamedTuple, ParamSpec, TypeVar

from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy, PolicyFile
from core.env import Env
from core.http.server import Handler
from core.installation import Config, Installation, Secrets
from core.jobs.queue import JobQueue
from core.observability.metric_catalog import Sample
from core.outside_effects import OutsideEffects
from core.sql.callbacks import Callbacks
from core.sql.database import Database

T = TypeVar("T")
P = ParamSpec("P")


class CatalogEntry(NamedTuple):
    """A service in the Identity catalog, such as `("compute", "nova", "/v2.1")`.

    In an `ApiDefinition`, `url` is relative to the API's prefix. It may contain `$(project_id)s`.
    """

    type: str
    name: str
    url: str = ""


@dataclass
class ServiceContext:
    """The resources that the services of one API process share.

    Attributes:
        catalog: The catalog entries of all enabled services, with absolute URLs.
        apps: The client for in-process calls to the public APIs.
        callbacks: The subscriptions of higher services to the resources of lower services.
        loops: Background loops, which the process runs until it stops.
        job_queues: The job queues of all enabled services, for monitoring.
        collectors: Functions that return the current samples of the services' own metrics.
        handlers: HTTP handlers by URL prefix, for requests that bypass the API pipeline.
        request_observers: Functions that receive the project ID, the status and the duration in
            seconds of each client request.
        cleanup: Callbacks that run in reverse order after the process has stopped serving.
    """

    env: Env
    database: Database
    installation: Installation
    config: Config
    secrets: Secrets
    catalog: list[CatalogEntry] = field(default_factory=list)
    apps: InProcessClient = field(default_factory=InProcessClient)
    callbacks: Callbacks = field(default_factory=Callbacks)
    loops: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    job_queues: list[JobQueue[Any]] = field(default_factory=list)
    collectors: list[Callable[[], Iterable[Sample]]] = field(default_factory=list)
    handlers: dict[str, Handler] = field(default_factory=dict)
    request_observers: list[Callable[[str, int, float], None]] = field(default_factory=list)
    cleanup: AsyncExitStack = field(default_factory=AsyncExitStack)
    _policies: dict[str, Policy] = field(default_factory=dict)
    _provided: dict[object, Any] = field(default_factory=dict)

    def create(
        self,
        service_class: Callable[Concatenate[Env, Database, Policy, str, P], T],
        policy_file: PolicyFile,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Create a `BaseService`. The further arguments are the fields that its subclass adds."""
        policy = self.policy(policy_file)
        return service_class(self.env, self.database, policy, self.config.node, *args, **kwargs)

    @property
    def outside_effects(self) -> OutsideEffects:
        """The guard that a service must check before it acts on anything outside the cloud."""
        return OutsideEffects.of(self.installation, self.config)

    def policy(self, file: PolicyFile) -> Policy:
        """Return the policy that consists of the default rules and the operator's overrides."""
        if file.name not in self._policies:
            self._policies[file.name] = Policy(file.rules, self.installation.policy / file.name)
        return self._policies[file.name]

    def provide(self, kind: type, instance: object) -> None:
        """Register the implementation of a class or protocol, for the services that open later."""
        self._provided[kind] = instance

    # `kind` is a class. It is annotated as a callable, because `type[T]` excludes protocols.
    def find(self, kind: Callable[..., T]) -> T | None:
        """Return the registered implementation of a class or protocol, or None.

        The simulator registers fakes in place of the daemons that a service would connect to.
        """
        instance: T | None = self._provided.get(kind)
        return instance

    def require(self, kind: Callable[..., T]) -> T:
        """Return the registered implementation of a class or protocol, such as `PortAPI`.

        Raises:
            LookupError: No service that was opened earlier provides `kind`.
        """
        instance = self.find(kind)
        if instance is None:
            raise LookupError(f"{kind} is not provided: add its service to `requires`")
        return instance
