"""Principals, and the names that identify them in policies and ACLs. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

ACCOUNT_PREFIX = "AUTH_"
# Maps principal strings of a policy to IDs. A missing entry means that the principal does not
# exist.
PrincipalIds = Mapping[str, Sequence[str]]
_PROJECT_ID = re.compile(r"[0-9a-f]{32}\Z")


class Principal(NamedTuple):
    """The caller of a request.

    `account` is a storage account (`AUTH_<project id>`), or "" if anonymous, and `number` is its
    twelve-digit account number. An `operator` has full access to that account, and a `reader` has
    read access. An `administrator` owns every account.

    For IAM users and roles, `policies` holds groups of policy documents, and every group must allow
    an action. It is None for users with Keystone roles. `role` is the assumed role, in which case
    `user` is `ROLE/SESSION`.

    `service`, such as `sns.amazonaws.com`, is the only field of a delivery to a queue or topic.
    """

    account: str = ""
    user_id: str = ""
    user: str = ""
    operator: bool = False
    reader: bool = False
    administrator: bool = False
    policies: tuple[tuple[str, ...], ...] | None = None
    role: str = ""
    number: str = ""
    service: str = ""

    @property
    def anonymous(self) -> bool:
        """Whether the caller is unauthenticated."""
        return not (self.account or self.user_id or self.administrator)

    @property
    def accounts(self) -> tuple[str, ...]:
        """The project ID and account number by which a policy can name the caller's account."""
        if not self.account:
            return ()
        project = project_of(self.account)
        return (project, self.number) if self.number else (project,)

    @property
    def arns(self) -> tuple[str, ...]:
        """The principal's ARNs, which are empty for an anonymous caller."""
        name = f"role/{self.role}" if self.role else f"user/{self.user}"
        return tuple(f"arn:aws:iam::{account_id}:{name}" for account_id in self.accounts)


ANONYMOUS = Principal()


@lru_cache(maxsize=1024)
def canonical_id(account: str) -> str:
    """Return an account's canonical user ID: 64 hexadecimal digits, as in S3."""
    return hashlib.sha256(b"owner:" + account.encode()).hexdigest()


@lru_cache(maxsize=1024)
def project_of(account: str) -> str:
    """Return an account's project ID, accepting an optional `AUTH_` and dashes."""
    project = account.removeprefix(ACCOUNT_PREFIX)
    compact = project.replace("-", "").lower()
    return compact if _PROJECT_ID.match(compact) else project
