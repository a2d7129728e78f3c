"""Messages between services and the identity service, sent over `core.rpc.link`. Pure.

Frame heads are msgpack. EVENTS is a long poll that returns when there are revocations after a given
number, or empty after a timeout. A revocation therefore reaches every service almost immediately
after its commit.
"""

from __future__ import annotations

import msgspec

from core.auth.identity import Identity

# Operations.
EVENTS = 64
ACCESS_KEY = 65
LOGIN = 66
ACCESS_RULES = 67
PROJECT = 68
PRINCIPALS = 69
ISSUER = 70  # Takes a `core.auth.issuer.Issuer`, and returns a `KeyReply` without a secret.
OPERATIONS = frozenset(
    {EVENTS, ACCESS_KEY, LOGIN, ACCESS_RULES, PROJECT, PRINCIPALS, ISSUER}
)  # No other daemon uses these numbers.

# Reply statuses.
OK = 0
ABSENT = 3  # The access key is unknown, or the login was rejected.
FAILED = 6  # The lookup failed; retry.
BAD = 7  # The call is malformed.

POLL_S = 20.0
REVOCATION_RETENTION_US = 86_400_000_000  # The maximum lifetime of a token.


class EventsCall(msgspec.Struct, array_like=True, frozen=True):
    """A request for the revocations after event `after`; `wait` makes it a long poll."""

    after: int
    wait: bool


class EventsReply(msgspec.Struct, array_like=True, frozen=True):
    """A batch of revocation events, oldest first.

    Each event is a tuple of the fields of `core.auth.revocation.Revocation`: number, kind, key and
    `until_us`. `synced` is True if the identity service has no further events.
    """

    events: tuple[tuple[int, str, str, int], ...]
    synced: bool


class KeyCall(msgspec.Struct, array_like=True, frozen=True):
    """A request for an EC2 access key's secret; temporary keys need their token."""

    access_key: str
    token: str = ""


class KeyReply(msgspec.Struct, array_like=True, frozen=True):
    """The secret of an access key and the identity that signs with it.

    Attributes:
        policies: Groups of IAM policy documents for bucket access. A request is allowed only if
            every group allows it. None for users that are authorized by Keystone roles.
        role: The assumed IAM role, with its path.
        account_number: The project's AWS account number, which policies may use to refer to it.
        ends_us: The exclusive expiry time of a temporary or expiring key, otherwise 0.
        parent: For a role session, the identity that assumed the role. Revoking that identity's
            key also ends the session. For a scoped key, its user with the user's roles.
    """

    secret: str
    identity: Identity
    policies: tuple[tuple[str, ...], ...] | None = None
    role: str = ""
    account_number: str = ""
    ends_us: int = 0
    parent: Identity | None = None

    @property
    def is_scoped(self) -> bool:
        """True for a scoped key and its sessions, whose policy is from `core.auth.key_scope`."""
        return self.parent is not None and not self.role


class LoginCall(msgspec.Struct, array_like=True, frozen=True):
    """A login as `project:user` or `user` in the default domain (Swift's /auth/v1.0).

    `source` is the client's address.
    """

    user: str
    key: str
    source: str = ""


class LoginReply(msgspec.Struct, array_like=True, frozen=True):
    """A project-scoped token and its identity."""

    token: str
    identity: Identity


class RulesCall(msgspec.Struct, array_like=True, frozen=True):
    """A request for the access rules of an application credential."""

    application_credential_id: str


class RulesReply(msgspec.Struct, array_like=True, frozen=True):
    """Access rules as (service type, method, path)."""

    rules: tuple[tuple[str, str, str], ...]


class ProjectCall(msgspec.Struct, array_like=True, frozen=True):
    """A request for a project's immutable attributes."""

    project_id: str


class ProjectReply(msgspec.Struct, array_like=True, frozen=True):
    """A project's domain ID and its 12-digit AWS account number."""

    domain_id: str
    account_number: str = ""


class PrincipalName(msgspec.Struct, array_like=True, frozen=True):
    """A principal that a policy names, to be resolved to an ID.

    Attributes:
        text: The principal as written in the policy.
        account: The account that the principal belongs to.
        kind: "user" or "role", or empty if the principal is the account itself.
        name: The name or ID of the user or role.
    """

    text: str
    account: str
    kind: str = ""
    name: str = ""


class PrincipalsCall(msgspec.Struct, array_like=True, frozen=True):
    """A request to resolve principals to IDs."""

    named: tuple[PrincipalName, ...]


class PrincipalsReply(msgspec.Struct, array_like=True, frozen=True):
    """Principal IDs keyed by their text in the policy, omitting unknown principals."""

    ids: dict[str, tuple[str, ...]]
