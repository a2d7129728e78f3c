"""Amazon Resource Names (ARNs), and the mapping between account numbers and projects."""

from __future__ import annotations

import re
from typing import NamedTuple

from core.auth.identity_wire import PrincipalName
from core.aws.accounts import Accounts
from core.aws.principal import ACCOUNT_PREFIX

CACHE_ENTRIES_MAX = 10_000
ACCOUNT_NUMBER = re.compile(r"[0-9]{12}")
_ARN = re.compile(r"arn:aws:([a-z0-9]+):([^:]{0,255}):([0-9]{12}):([!-~]{1,512})")


class Arn(NamedTuple):
    """The ARN of a queue, a topic or a subscription. `account` is a twelve-digit number."""

    service: str
    region: str
    account: str
    name: str

    def __str__(self) -> str:
        return f"arn:aws:{self.service}:{self.region}:{self.account}:{self.name}"


def parse_arn(text: str) -> Arn | None:
    """Return the parts of an ARN that has an account number, or None for any other text."""
    match = _ARN.fullmatch(text)
    return None if match is None else Arn(*match.groups())


class AccountDirectory:
    """Lookups of account numbers, which never change. They raise Unavailable on failure."""

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._project_ids: dict[str, str] = {}

    async def number_of(self, project_id: str) -> str:
        """Return a project's account number, or "" if the project does not exist."""
        return await self._accounts.number_of(ACCOUNT_PREFIX + project_id)

    async def project_of(self, number: str) -> str:
        """Return the ID of the project that has an account number, or "" if there is none."""
        if number not in self._project_ids:
            if not ACCOUNT_NUMBER.fullmatch(number):
                return ""
            ids = await self._accounts.ids_of((PrincipalName(number, number),))
            if number not in ids:
                return ""
            if len(self._project_ids) >= CACHE_ENTRIES_MAX:
                self._project_ids.clear()
            self._project_ids[number] = ids[number][0]
        return self._project_ids[number]
