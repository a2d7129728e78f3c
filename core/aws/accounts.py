"""Identity service lookups that resolve the names used in policies and ACLs."""

from __future__ import annotations

from typing import Protocol

from core.auth.identity_wire import PrincipalName
from core.auth.issuer import Issuer
from core.aws.principal import PrincipalIds


class Accounts(Protocol):
    """The part of `core.aws.authenticator.Authenticator` that access checks use."""

    async def domain_of(self, account: str) -> str:
        """Return the domain ID of an account's project, or "" if there is none.

        Raise Unavailable if the lookup fails.
        """
        ...

    async def number_of(self, account: str) -> str:
        """Return an account's twelve-digit number, or "" if the project does not exist.

        Raise Unavailable if the lookup fails.
        """
        ...

    async def ids_of(self, principal_names: tuple[PrincipalName, ...]) -> PrincipalIds:
        """Resolve a policy's principal names to IDs. Raise Unavailable on failure."""
        ...

    async def issuer_expiry_us(self, issuer: Issuer) -> int:
        """Return the latest expiry of an issuer's bearer grants, or 0 if they have ended.

        Raise Unavailable if the lookup fails.
        """
        ...


class NullAccounts:
    """An `Accounts` implementation that resolves nothing, for background jobs."""

    async def domain_of(self, account: str) -> str:
        """Return "", so that names in container ACLs match no caller."""
        del account
        return ""

    async def number_of(self, account: str) -> str:
        """Return "", because no account has a number."""
        del account
        return ""

    async def ids_of(self, principal_names: tuple[PrincipalName, ...]) -> PrincipalIds:
        """Return an empty mapping, because no principal is known."""
        del principal_names
        return {}

    async def issuer_expiry_us(self, issuer: Issuer) -> int:
        """Return 0, because no issuer is known."""
        del issuer
        return 0
