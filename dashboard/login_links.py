"""Links that log somebody in once: for whoever has just started a cloud and stands before an unknown password."""

from __future__ import annotations

import base64
import hashlib
from typing import NamedTuple

from core.env import Env
from dashboard.session import Session

LASTS_US = 600_000_000
MOST_OF_ONE = 10  # of a person; the oldest go first


class _Ticket(NamedTuple):
    session: Session
    until_us: int


class LoginLinks:
    """What tickets stand for, in this process alone: a restart ends them."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._tickets: dict[bytes, _Ticket] = {}

    def make(self, session: Session) -> str:
        """A ticket for a log-in; nobody's tickets end because others make some."""
        now_us = self._env.wall_us()
        kept = {name: one for name, one in self._tickets.items() if one.until_us > now_us}
        own = [name for name, one in kept.items() if one.session.user_id == session.user_id]
        for name in own[::-1][MOST_OF_ONE - 1 :]:
            del kept[name]
        ticket = base64.urlsafe_b64encode(self._env.random_bytes(24)).decode()
        self._tickets = {**kept, _name(ticket): _Ticket(session, now_us + LASTS_US)}
        return ticket

    def find(self, ticket: str) -> Session | None:
        """The log-in of a ticket; None for one that is unknown or over."""
        found = self._tickets.get(_name(ticket))
        return found.session if found and found.until_us > self._env.wall_us() else None

    def end(self, ticket: str) -> None:
        """It is worth nothing from now on."""
        self._tickets.pop(_name(ticket), None)


def _name(ticket: str) -> bytes:
    """How a ticket is looked up, so that no comparison tells how near a guess was."""
    return hashlib.sha256(ticket.encode()).digest()
