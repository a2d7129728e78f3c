"""The current request and its caller, as the logs and the audit log name them."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

import msgspec

from core.auth.identity import Identity

# Keys of `Request.context`.
ACTOR = "actor"  # The `Actor`. A request without one is anonymous.
LONG_POLL = "long_poll"  # Present if the client has requested to wait.
PARENT = "parent"  # The ID of the request or job on whose behalf an in-process call is made.
SOURCE = "source"  # The client's address, if `Request.peer` is not that address.

# Values of `Actor.auth`. See docs/operations/logs.md.
ANONYMOUS = "anonymous"
FAILED = "failed"
FORM = "form"
INTERNAL = "internal"
LOCAL = "local"
LOGIN = "login"
PRESIGNED = "presigned"
RELAYED = "relayed"
SIGNATURE = "signature"
TEMP_URL = "temp-url"
TOKEN = "token"  # noqa: S105


class Actor(msgspec.Struct, frozen=True, gc=False):
    """The caller of a request, and the way in which it authenticated.

    If `auth` is FAILED, the user is the one that the client claimed to be.
    """

    auth: str
    user: str = ""
    user_id: str = ""
    project: str = ""
    project_id: str = ""


ANONYMOUS_ACTOR = Actor(ANONYMOUS)
FAILED_ACTOR = Actor(FAILED)


def actor_of(identity: Identity, auth: str) -> Actor:
    """Return the actor for an identity that authenticated in the way `auth`."""
    return Actor(
        auth, identity.user_name, identity.user_id, identity.project_name, identity.project_id
    )


class RequestScope:
    """A context manager that makes a request or job the current one.

    `context` is the request's context, which has its ID under `id`. Tasks that a request starts
    inherit the scope, so the scope is emptied when the request ends.
    """

    __slots__ = ("_token", "context", "peer")

    def __init__(self, context: dict[str, Any], peer: str = "") -> None:
        self.context = context
        self.peer = peer

    def __enter__(self) -> None:
        self._token = _CURRENT.set(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.context, self.peer = {}, ""
        # The garbage collector closes an abandoned coroutine in another task's context.
        if kind is not GeneratorExit:
            _CURRENT.reset(self._token)


_CURRENT: ContextVar[RequestScope | None] = ContextVar("request_scope", default=None)


def current_context() -> dict[str, Any]:
    """Return the context of the current request, or an empty dictionary if there is none."""
    scope = _CURRENT.get()
    return {} if scope is None else scope.context


def current_request_id() -> str:
    """Return the ID of the current request, or of the request that started the current job.

    Return "" if there is none.
    """
    scope = _CURRENT.get()
    return "" if scope is None else str(scope.context.get("id", ""))


def current_source() -> str:
    """Return the client address of the current request, or "" if there is none."""
    scope = _CURRENT.get()
    return "" if scope is None else str(scope.context.get(SOURCE) or scope.peer)


def mark_long_poll() -> None:
    """Exclude the current request, if there is one, from the latency metrics."""
    if (scope := _CURRENT.get()) is not None:
        scope.context[LONG_POLL] = True


def set_current_actor(actor: Actor) -> None:
    """Name the caller of the current request, if there is one."""
    if (scope := _CURRENT.get()) is not None:
        scope.context[ACTOR] = actor
