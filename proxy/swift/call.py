"""The request context of the Swift API.

`SwiftContext` is shared by all requests of a process, and `Call` is one request with its path and
query parsed. Handlers take only a `Call` and return a `Response`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from core.aws.accounts import Accounts
from core.aws.caller import Identity
from core.env import Env
from core.http.server import Request
from core.observability.audit import AUDIT, Operation
from proxy.authorization import AuthorizationResult
from proxy.quota import Quotas
from proxy.snapshot import Snapshot
from proxy.swift.protocol.account_acl import Grant
from proxy.swift.protocol.names import Target
from proxy.swift.protocol.query import EMPTY, is_true
from store.contract import Store
from store.record import ObjectName


class SwiftContext:
    """State shared by all requests: store, environment, account lookups and quotas."""

    def __init__(self, store: Store, env: Env, accounts: Accounts, quotas: Quotas) -> None:
        self.store = store
        self.accounts = accounts
        self.env = env
        self.quotas = quotas

    def policy_name(self, policy_id: int) -> str:
        """Return a storage policy's name, or its number if it is no longer in the ring."""
        for policy in self.store.policies:
            if policy.id == policy_id:
                return policy.name
        return str(policy_id)


class SignedPrefix(NamedTuple):
    """The prefix of a temporary URL, and the query string that carries its signature."""

    prefix: str
    query: str


class Call:
    """A parsed request. `is_owner` is set once the caller is verified to own the account."""

    __slots__ = (
        "_snapshot",
        "account",
        "authorizations",
        "container",
        "container_attributes",
        "context",
        "env",
        "grants",
        "headers",
        "identity",
        "is_owner",
        "may_change_access",
        "method",
        "name",
        "now_us",
        "params",
        "request",
        "scope",
        "signed_prefix",
        "store",
    )

    def __init__(
        self, context: SwiftContext, request: Request, target: Target, params: Mapping[str, str]
    ) -> None:
        self.context = context
        self.store = context.store
        self.env = context.env
        self.request = request
        self.method = request.method
        self.headers = request.headers
        self.account, self.container, self.name = target
        self.params = params
        self.identity: Identity | None = None
        self.is_owner = False
        # The scope of a temporary URL: an account and one container, or "" for all containers.
        self.scope: tuple[str, str] | None = None
        self.signed_prefix: SignedPrefix | None = None
        # A container policy lets this caller from another account change the container's access
        # settings.
        self.may_change_access = False
        # Attributes of the path's container, from the store's cache. Authorization sets them.
        self.container_attributes: Mapping[str, str] = EMPTY
        self.grants: dict[str, Grant] = {}  # Cached account ACL grants for the caller.
        # Permissions to check again when a change of the object commits.
        self.authorizations: dict[ObjectName, list[AuthorizationResult]] = {}
        self._snapshot: Snapshot | None = None
        self.now_us = context.env.wall_us()

    @property
    def where(self) -> ObjectName:
        """The name of the object in the path."""
        return ObjectName(self.account, self.container, self.name)

    def snapshot(self, version_id: bytes | None = None) -> Snapshot:
        """Return the addressed object or version, read once for authorization and handler."""
        cached, where = self._snapshot, self.where
        if cached is None or cached.version_id != version_id or cached.where != where:
            cached = self._snapshot = Snapshot(self.store, where, version_id)
        return cached

    def audit_container(self, action: str, container: str, status: int) -> None:
        """Record that a bulk request has created or deleted a container, or has failed to."""
        operation = Operation("swift", action, f"{self.account}/{container}")
        AUDIT.record_request(self.request, operation, status, self.env.wall_us())

    def header(self, name: bytes) -> str | None:
        """Return a header as a string, or None. Invalid UTF-8 is decoded as Latin-1."""
        value = self.headers.get(name)
        if value is None:
            return None
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value.decode("latin-1")

    def flag(self, name: bytes) -> bool:
        """Return a header's boolean value."""
        return is_true(self.header(name))

    @property
    def has_length(self) -> bool:
        """Whether the request has a Content-Length or a chunked body."""
        return b"content-length" in self.headers or b"transfer-encoding" in self.headers
