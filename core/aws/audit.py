"""Callers and audit events of the object store.

S3 and Swift mark each login and each change of a bucket or account, and the router records it.
Object writes are only in the access log.
"""

from __future__ import annotations

from core.aws.caller import Identity
from core.aws.principal import ACCOUNT_PREFIX
from core.http.message import Request
from core.observability.request_scope import ACTOR, Actor, actor_of

OPERATION = "operation"  # Request context key for the `Operation` to record.


def name_caller(request: Request, identity: Identity, auth: str) -> None:
    """Name the caller of a request in the logs. `auth` is the way in which it authenticated."""
    verified = identity.verified
    request.context[ACTOR] = (
        Actor(auth, identity.user) if verified is None else actor_of(verified, auth)
    )


def name_account(request: Request, account: str, auth: str) -> None:
    """Name the project whose key has signed a temporary URL or a form. These have no user."""
    request.context[ACTOR] = Actor(auth, project_id=account.removeprefix(ACCOUNT_PREFIX))
