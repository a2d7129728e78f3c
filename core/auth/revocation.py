"""The token revocation list, which every service stores and checks locally. Pure.

A mark is a (kind, key) pair that describes a token, such as ("user", USER_ID). An event revokes all
tokens that have a given mark and were issued up to a given time. A token has only a few marks, such
as its audit IDs, user and project. A check therefore takes a few dict lookups, regardless of the
list's length.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from core.auth.identity import Identity

# Kinds of marks. The key of a `grant` mark is a user ID, "/", and a project ID, a domain ID or
# "system".
AUDIT = "audit"  # One token.
CHAIN = "chain"  # A token and all tokens derived from it.
USER = "user"
PROJECT = "project"  # Tokens scoped to the project.
# Tokens of the domain's users, and tokens scoped to the domain or its projects.
DOMAIN = "domain"
GRANT = "grant"  # A user's tokens for one scope.
TRUST = "trust"
APPLICATION_CREDENTIAL = "application_credential"
PROVIDER = "provider"  # Tokens issued through an identity provider.
CREDENTIAL = "credential"  # An EC2 credential, by access key.
ROLE = "role"  # Tokens that carry a role with this name.
# Revokes nothing, but signals that cached access keys must be looked up again. The key is a project
# ID, a user ID or ALL_ACCOUNTS.
ACCOUNT = "account"
ALL_ACCOUNTS = "*"
KINDS = (
    AUDIT,
    CHAIN,
    USER,
    PROJECT,
    DOMAIN,
    GRANT,
    TRUST,
    APPLICATION_CREDENTIAL,
    PROVIDER,
    CREDENTIAL,
    ROLE,
    ACCOUNT,
)


class Revocation(NamedTuple):
    """An event that revokes the matching tokens issued at or before `until_us`.

    `kind` and `key` select the tokens. For example, kind "user" with a user ID as the key selects
    all tokens of that user.
    """

    number: int
    kind: str
    key: str
    until_us: int


def marks_of(identity: Identity) -> Iterator[tuple[str, str]]:
    """Yield the (kind, key) pairs, such as ("user", USER_ID), that can revoke a token."""
    yield AUDIT, identity.audit_id
    yield CHAIN, identity.chain_id
    yield USER, identity.user_id
    yield DOMAIN, identity.user_domain_id
    if identity.project_id:
        yield PROJECT, identity.project_id
        yield DOMAIN, identity.project_domain_id
        yield GRANT, f"{identity.user_id}/{identity.project_id}"
    elif identity.domain_id:
        yield DOMAIN, identity.domain_id
        yield GRANT, f"{identity.user_id}/{identity.domain_id}"
    elif identity.system:
        yield GRANT, f"{identity.user_id}/system"
    if identity.trust_id:
        yield TRUST, identity.trust_id
    if identity.trustor_id:
        yield USER, identity.trustor_id
        yield GRANT, f"{identity.trustor_id}/{identity.project_id}"
    if identity.application_credential_id:
        yield APPLICATION_CREDENTIAL, identity.application_credential_id
    if identity.federation is not None:
        yield PROVIDER, identity.federation[0]
    if identity.access_key:
        yield CREDENTIAL, identity.access_key
    for role in identity.roles:
        yield ROLE, role


class RevocationList:
    """The revocation events that can still affect unexpired tokens."""

    def __init__(self) -> None:
        self._until: dict[tuple[str, str], int] = {}
        self._numbers: dict[tuple[str, str], int] = {}  # Newest event of each mark.
        self._last_purged = 0  # Number of the newest dropped event.
        self.last = 0  # Number of the newest applied event.
        self.applied_count = 0

    def __len__(self) -> int:
        return len(self._until)

    def add(self, event: Revocation) -> None:
        """Apply an event; the operation is idempotent and independent of order."""
        mark = (event.kind, event.key)
        self._until[mark] = max(event.until_us, self._until.get(mark, 0))
        self._numbers[mark] = max(event.number, self._numbers.get(mark, 0))
        self.last = max(self.last, event.number)
        self.applied_count += 1

    def revoked(self, identity: Identity) -> bool:
        """Return True if the token has been revoked."""
        until = self._until
        if not until:
            return False
        issued_us = identity.issued_us
        return any(until.get(mark, -1) >= issued_us for mark in marks_of(identity))

    def has_event_after(self, number: int, marks: Iterable[tuple[str, str]]) -> bool:
        """Return True if any of the marks may have an event that is newer than event `number`.

        The marks of dropped events are unknown, so such an event counts for all marks.
        """
        if number < self._last_purged:
            return True
        return number < self.last and any(self._numbers.get(mark, 0) > number for mark in marks)

    def purge_before(self, us: int) -> None:
        """Drop events older than `us`, which affect only expired tokens."""
        self._until = {mark: until for mark, until in self._until.items() if until >= us}
        dropped = (number for mark, number in self._numbers.items() if mark not in self._until)
        self._last_purged = max(self._last_purged, max(dropped, default=0))
        self._numbers = {mark: self._numbers[mark] for mark in self._until}
