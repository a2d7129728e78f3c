"""Who is asking, as the object store sees it: an account, and what the caller may do in it and in others. Pure.

Made from a verified token or signature only. Accounts are projects (`AUTH_<project id>`). As Swift's documents
have it: operators own their project's account, readers may read it, ResellerAdmin owns every account, and
those who read the whole system may read every account.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from core.auth.identity import Identity as Verified
from proxy.access.principal import ACCOUNT_PREFIX, Principal

OPERATOR_ROLES = frozenset({"admin", "manager", "member", "swiftoperator"})
READER_ROLES = frozenset({"reader"})
RESELLER_ROLE = "ResellerAdmin"
SYSTEM_OWNER_ROLES = frozenset({"admin"})
SYSTEM_READER_ROLES = frozenset({"admin", "manager", "member", "reader"})


class Holder(NamedTuple):
    """What IAM says of a caller; the same words as in `proxy.access.principal`."""

    policies: tuple[tuple[str, ...], ...] | None = None
    role: str = ""
    number: str = ""


PERSON = Holder()


class Identity(NamedTuple):
    """A verified caller. `account` is the storage account the caller works in ("" when they have none).

    `admin`: owns every account. `operator`: owns their own. `reader`: may read their own. `auditor`: may read
    every account. `verified` is what they proved, from which ACLs take names. `covers` says which requests the access
    rules of their token name, by method and path; None: all. `holder` says what else is known of who signs with an access key.
    """

    user: str
    account: str
    admin: bool = False
    operator: bool = True
    reader: bool = True
    auditor: bool = False
    verified: Verified | None = None
    covers: Callable[[str, str], bool] | None = None
    holder: Holder = PERSON

    @property
    def principal(self) -> Principal:
        """Who they are to the rules of access. Names are of the project's own domain: who is of another goes by their id."""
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
            *self.holder,
        )


NOBODY = Identity("", "", operator=False, reader=False)  # who has proven nothing


class AccessKey(NamedTuple):
    """The secret of an S3 access key, and who signs with it. `ends_us`: of a temporary key (exclusive), 0 for others."""

    secret: str
    identity: Identity
    ends_us: int = 0


KeyOf = Callable[
    [str, str], Awaitable[AccessKey | None]
]  # by access key and session token, "" for none


def caller_of(verified: Verified, holder: Holder = PERSON) -> Identity:
    """The caller that a verified identity is to the object store."""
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
        holder=holder,
    )
