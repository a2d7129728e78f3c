"""The caller's identity, passed in-process from authentication to the handlers. Pure.

An identity is created only by decrypting a token or verifying a signature, never from client
headers. It contains everything that policy checks need, so services do not call the identity
service.
"""

from __future__ import annotations

from typing import Any

import msgspec


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """An authenticated caller and its authorization scope.

    At most one of `project_id`, `domain_id` and `system` is set. With none, the identity is
    unscoped. Times are microseconds since the Unix epoch, and `expires_us` is exclusive. Names are
    those at the time of issue.

    `audit_ids` holds the token's own audit ID and, for a derived token, that of the first token in
    the chain.
    """

    user_id: str
    user_name: str = ""
    user_domain_id: str = ""
    project_id: str = ""
    project_name: str = ""
    project_domain_id: str = ""
    domain_id: str = ""
    system: bool = False
    roles: tuple[str, ...] = ()
    methods: tuple[str, ...] = ()
    issued_us: int = 0
    expires_us: int = 0
    audit_ids: tuple[str, ...] = ()
    trust_id: str = ""
    trustor_id: str = ""  # The user whose roles a trust, or a service's grant, delegates.
    application_credential_id: str = ""
    access_limited: bool = False  # The application credential has access rules.
    # Identity provider, protocol and group IDs.
    federation: tuple[str, str, tuple[str, ...]] | None = None
    # The EC2 credential that signed the request. Never stored in a token.
    access_key: str = ""
    thumbprint: str = ""  # Thumbprint of the client certificate (OAuth2 with mutual TLS).
    # The remote node whose daemon is calling, as authenticated by its link. Never stored in a
    # token.
    node: str = ""

    @property
    def unscoped(self) -> bool:
        """True if the identity has no project, domain or system scope."""
        return not (self.project_id or self.domain_id or self.system)

    @property
    def audit_id(self) -> str:
        """The token's own audit ID."""
        return self.audit_ids[0] if self.audit_ids else ""

    @property
    def chain_id(self) -> str:
        """The audit ID of the original token from which this token was derived.

        For a token that was not derived from another token, this is its own audit ID.
        """
        return self.audit_ids[-1] if self.audit_ids else ""

    def may_act_for(self, host: str) -> bool:
        """Return False if the caller is a daemon on a remote node other than `host`.

        Such a daemon may make requests only on behalf of its own node. All other callers pass.
        """
        return self.node in {"", host}

    def credentials(self) -> dict[str, Any]:
        """Return the identity as an oslo.policy credentials dict."""
        token: dict[str, Any] = {}
        if self.project_id:
            token["project"] = {"id": self.project_id, "domain": {"id": self.project_domain_id}}
        if self.domain_id:
            token["domain"] = {"id": self.domain_id}
        return {
            "user_id": self.user_id,
            "user_domain_id": self.user_domain_id,
            "project_id": self.project_id or None,
            "project_domain_id": self.project_domain_id or None,
            "domain_id": self.domain_id or None,
            "system_scope": "all" if self.system else None,
            "roles": list(self.roles),
            "trust_id": self.trust_id or None,
            "trustor_id": self.trustor_id or None,
            "token": token,
        }
