"""The caller of an object store request: its account and permissions. Pure.

A caller is built only from a verified token or signature. Accounts are projects (`AUTH_<project
id>`). As in Swift, operators own their project's account, readers may read it, and ResellerAdmin
owns every account. System-scoped readers may read every account.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from core.auth.access_rules import AccessRule
from core.auth.identity import Identity as Verified
from core.auth.issuer import Issuer
from core.auth.key_scope import MEMBER_ROLES, OPERATOR_ROLES, READER_ROLES
from core.aws.principal import ACCOUNT_PREFIX, Principal

RESELLER_ROLE = "ResellerAdmin"
SYSTEM_OWNER_ROLES = frozenset({"admin"})
SYSTEM_READER_ROLES = frozenset({"admin", "manager", "member", "reader"})


class IamAttributes(NamedTuple):
    """A caller's IAM attributes, with the same fields as in `core.aws.principal`."""

    policies: tuple[tuple[str, ...], ...] | None = None
    role: str = ""
    number: str = ""


NO_IAM_ATTRIBUTES = IamAttributes()


class Identity(NamedTuple):
    """A verified caller.

    `account` is the caller's storage account, or "" if there is none. An `operator` owns that
    account, and a `reader` may read it. An `admin` owns every account, and an `auditor` may read
    every account.

    `verified` is the authenticated identity, from which ACLs take names. `access_rules_allow` tests
    a method and path against the token's access rules; None allows all requests. `iam` has the
    IAM attributes of a caller that signs with an access key. `key_buckets` has the sorted bucket
    names of a key that is scoped to chosen buckets.
    """

    user: str
    account: str
    admin: bool = False
    operator: bool = True
    reader: bool = True
    auditor: bool = False
    verified: Verified | None = None
    access_rules_allow: Callable[[str, str], bool] | None = None
    iam: IamAttributes = NO_IAM_ATTRIBUTES
    key_buckets: tuple[str, ...] | None = None
    access_rules: Sequence[AccessRule] | None = None  # For services other than the object store.

    @property
    def is_member(self) -> bool:
        """True if a Keystone role gives the caller full access to its project's queues."""
        has_role = self.verified is None or not MEMBER_ROLES.isdisjoint(self.verified.roles)
        return self.operator and has_role and self.iam.policies is None

    @property
    def issuer(self) -> Issuer:
        """The issuer of the bearer grants that the caller creates."""
        if self.verified is None:
            return Issuer(self.account.removeprefix(ACCOUNT_PREFIX), self.user)
        return Issuer.of(self.verified)

    @property
    def principal(self) -> Principal:
        """The caller as a principal for access rules.

        A user outside the project's domain is identified by ID instead of name.
        """
        user = user_id = self.user
        if self.verified is not None:
            user_id = self.verified.user_id
            if self.verified.user_domain_id != self.verified.project_domain_id:
                user = user_id
        return Principal(
            self.account,
            user_id,
            user,
            self.operator,
            self.reader,
            self.admin,
            *self.iam,
        )


ANONYMOUS_IDENTITY = Identity("", "", operator=False, reader=False)  # The anonymous caller.


class AccessKey(NamedTuple):
    """The secret of an S3 access key and the identity that signs with it.

    `expires_us` is the exclusive expiry of a temporary or expiring key, or 0 for other keys.
    """

    secret: str
    identity: Identity
    expires_us: int = 0


AccessKeyLookup = Callable[
    [str, str], Awaitable[AccessKey | None]
]  # Lookup by access key and session token ("" for none).


def caller_of(verified: Verified, iam: IamAttributes = NO_IAM_ATTRIBUTES) -> Identity:
    """Convert a verified identity into an object store caller."""
    roles = verified.roles
    account = ACCOUNT_PREFIX + verified.project_id if verified.project_id else ""
    return Identity(
        verified.user_name or verified.user_id,
        account,
        RESELLER_ROLE in roles or (verified.system and not SYSTEM_OWNER_ROLES.isdisjoint(roles)),
        bool(account) and not OPERATOR_ROLES.isdisjoint(roles),
        bool(account) and not READER_ROLES.isdisjoint(roles),
        verified.system and not SYSTEM_READER_ROLES.isdisjoint(roles),
        verified,
        iam=iam,
    )
