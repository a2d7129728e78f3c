"""One request on its way through the dialect: who asks, for what, and what serves it.

`SwiftContext` is what all requests of a process share; `Call` is one request after its path and query were
parsed. Handlers take a `Call` and return a `Response`; nothing else is passed around.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from core.env import Env
from core.http.server import Request
from proxy.accounts import Accounts
from proxy.authorization import AuthorizationResult
from proxy.caller import Identity
from proxy.quota import Quotas
from proxy.snapshot import Snapshot
from proxy.swift.account_acl import Grant
from proxy.swift.names import Target
from proxy.swift.query import EMPTY, is_true
from store.contract import Store
from store.record import ObjectName


class SwiftContext:
    """What every request shares: the store, the outside world, names of policies."""

    def __init__(self, store: Store, env: Env, accounts: Accounts) -> None:
        self.store = store
        self.accounts = accounts
        self.env = env
        self.quotas = Quotas(store)

    def policy_name(self, policy_id: int) -> str:
        """Name of a storage policy; its number when the ring no longer has it."""
        for policy in self.store.policies:
            if policy.id == policy_id:
                return policy.name
        return str(policy_id)


class SignedPrefix(NamedTuple):
    """The prefix of a temporary URL, and the query string that passes its signature on."""

    prefix: str
    query: str


class Call:
    """A parsed request. `owner` is set once the caller proved to own the account."""

    __slots__ = (
        "_snapshot",
        "account",
        "answers",
        "container",
        "env",
        "grants",
        "headers",
        "identity",
        "method",
        "name",
        "now_us",
        "owner",
        "params",
        "request",
        "scope",
        "settings",
        "shares",
        "signed_prefix",
        "site",
        "store",
    )

    def __init__(
        self, site: SwiftContext, request: Request, target: Target, params: Mapping[str, str]
    ) -> None:
        self.site = site
        self.store = site.store
        self.env = site.env
        self.request = request
        self.method = request.method
        self.headers = request.headers
        self.account, self.container, self.name = target
        self.params = params
        self.identity: Identity | None = None
        self.owner = False
        # What a temporary URL opens instead of a token: an account, and one container of it or all
        self.scope: tuple[str, str] | None = None
        self.signed_prefix: SignedPrefix | None = None
        # A policy of the container lets others than its account's people change who may use it
        self.shares = False
        # Attributes of the container in the path, at most a second old, once it was asked who may use it
        self.settings: Mapping[str, str] = EMPTY
        self.grants: dict[str, Grant] = {}  # what ACLs of accounts give the caller
        # Permissions to check again when a change of the object commits
        self.answers: dict[ObjectName, list[AuthorizationResult]] = {}
        self._snapshot: Snapshot | None = None
        self.now_us = site.env.wall_us()

    @property
    def where(self) -> ObjectName:
        """The object that the path names."""
        return ObjectName(self.account, self.container, self.name)

    def snapshot(self, version_id: bytes | None = None) -> Snapshot:
        """Return the addressed object or version; authorization and the handler share this read."""
        known, where = self._snapshot, self.where
        if known is None or known.version_id != version_id or known.where != where:
            known = self._snapshot = Snapshot(self.store, where, version_id)
        return known

    def header(self, name: bytes) -> str | None:
        """A header as text; bytes that are no UTF-8 are read as Latin-1. None when absent."""
        value = self.headers.get(name)
        if value is None:
            return None
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value.decode("latin-1")

    def flag(self, name: bytes) -> bool:
        """Truth of a header."""
        return is_true(self.header(name))

    @property
    def has_length(self) -> bool:
        """The request says how long its body is, or that it is chunked."""
        return b"content-length" in self.headers or b"transfer-encoding" in self.headers
