"""What the object store asks the identity service about accounts and people, where a policy or a list calls them by other names."""

from __future__ import annotations

from typing import Protocol

from core.auth.identity_wire import PrincipalName
from proxy.access.principal import People


class Accounts(Protocol):
    """`proxy.authenticator.Authenticator`, as those see it who decide about access."""

    async def domain_of(self, account: str) -> str:
        """Id of the domain of an account's project, "" when there is none. Raises Unavailable."""
        ...

    async def number_of(self, account: str) -> str:
        """The twelve digits that mean an account, "" when there is no such project. Raises Unavailable."""
        ...

    async def ids_of(self, named: tuple[PrincipalName, ...]) -> People:
        """Who those are whom a policy names. Raises Unavailable."""
        ...


class Unknown:
    """No account is known by another name, for work that the store does by itself."""

    async def domain_of(self, account: str) -> str:
        """Names in a container's lists mean nobody then."""
        del account
        return ""

    async def number_of(self, account: str) -> str:
        """None has one."""
        del account
        return ""

    async def ids_of(self, named: tuple[PrincipalName, ...]) -> People:
        """They are nobody."""
        del named
        return {}
