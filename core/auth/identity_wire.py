"""Calls between services and the identity service, over the frames of `core.rpc.link`. Pure.

Heads are msgpack. EVENTS is a long poll: it is answered when there are revocations after a number, or after
a while with none; so a revocation is everywhere within a moment of its commit.
"""

from __future__ import annotations

import msgspec

from core.auth.identity import Identity

# operations
EVENTS = 64
ACCESS_KEY = 65
LOGIN = 66
ACCESS_RULES = 67
PROJECT = 68
PEOPLE = 69
OPERATIONS = frozenset(
    {EVENTS, ACCESS_KEY, LOGIN, ACCESS_RULES, PROJECT, PEOPLE}
)  # no other daemon has these numbers

# statuses of replies
OK = 0
ABSENT = 3  # no such access key, or the log-in was refused
FAILED = 6  # the service could not look; ask again
BAD = 7  # the call is malformed

POLL_S = 20.0
REVOCATION_KEPT_US = 86_400_000_000  # no token lives longer than this


class EventsCall(msgspec.Struct, array_like=True, frozen=True):
    """Ask for the revocations after event `after`; `wait` until there is one."""

    after: int
    wait: bool


class EventsReply(msgspec.Struct, array_like=True, frozen=True):
    """Revocations: (number, kind, key, until in microseconds), oldest first. `synced`: these were the last."""

    events: tuple[tuple[int, str, str, int], ...]
    synced: bool


class KeyCall(msgspec.Struct, array_like=True, frozen=True):
    """Ask for the secret of an EC2 access key, or with its token of a temporary one."""

    access_key: str
    token: str = ""


class KeyReply(msgspec.Struct, array_like=True, frozen=True):
    """A secret, and who signs with it.

    `policies`: all that they may do with buckets, as documents of IAM, where each group must allow it; None for people, whom their roles
    allow. `role`: which they have assumed, with its path. `account_number`: what else policies call their project. `ends_us`: of a temporary key
    (exclusive), 0 for others. `parent`: whose key the session of a role ends with.
    """

    secret: str
    identity: Identity
    policies: tuple[tuple[str, ...], ...] | None = None
    role: str = ""
    account_number: str = ""
    ends_us: int = 0
    parent: Identity | None = None


class LoginCall(msgspec.Struct, array_like=True, frozen=True):
    """Log in with `project:user` (or `user`) in the default domain, as Swift's /auth/v1.0 has it.

    `source` is the client's address.
    """

    user: str
    key: str
    source: str = ""


class LoginReply(msgspec.Struct, array_like=True, frozen=True):
    """A project-scoped token and what is in it."""

    token: str
    identity: Identity


class RulesCall(msgspec.Struct, array_like=True, frozen=True):
    """Ask for the access rules of an application credential."""

    application_credential_id: str


class RulesReply(msgspec.Struct, array_like=True, frozen=True):
    """Its rules: (service type, method, path)."""

    rules: tuple[tuple[str, str, str], ...]


class ProjectCall(msgspec.Struct, array_like=True, frozen=True):
    """Ask for what never changes of a project."""

    project_id: str


class ProjectReply(msgspec.Struct, array_like=True, frozen=True):
    """Its domain's id, and the twelve digits by which Amazon's programs know it."""

    domain_id: str
    account_number: str = ""


class PrincipalName(msgspec.Struct, array_like=True, frozen=True):
    """Somebody as a policy names them (`text`): a "user" or a "role" of an account, by name or id; or with neither the account."""

    text: str
    account: str
    kind: str = ""
    name: str = ""


class PeopleCall(msgspec.Struct, array_like=True, frozen=True):
    """Ask who these are."""

    named: tuple[PrincipalName, ...]


class PeopleReply(msgspec.Struct, array_like=True, frozen=True):
    """Their ids by the policy's words; who is nobody is not in it."""

    ids: dict[str, tuple[str, ...]]
