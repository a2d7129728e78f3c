"""The Swift headers for container and account quotas, which `proxy.quota` enforces.

Containers use X-Container-Meta-Quota-Bytes and -Count. Accounts use X-Account-Quota-Bytes and
-Count, each optionally with `-Policy-<name>`, and the older X-Account-Meta-Quota-Bytes. Only
administrators set account quotas.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.quota import BYTES, COUNT, POLICY, QuotaExceeded
from proxy.swift.call import Call, SwiftContext
from proxy.swift.protocol.errors import SwiftError


async def check_quota(call: Call, account: str, container: str, size: int | None) -> int | None:
    """Return the bytes that may still be stored, or None if no quota limits them.

    `size` is the new object's size in bytes, or None if unknown.

    Raises:
        SwiftError: 413 if a quota is exceeded.
        NotFound: The container is missing.
    """
    try:
        return await call.context.quotas.remaining_bytes(
            account, container, size, now_us=call.now_us
        )
    except QuotaExceeded as error:
        raise SwiftError(413, error.message, html=True) from None


# -- Setting quotas -------------------------------------------------------------------------------


def account_change(call: Call) -> dict[str, str | None]:
    """Return the quota change in an account POST, or raise SwiftError 400 or 403."""
    change: dict[str, str | None] = {}
    for name, value in call.headers.items():
        for prefix, removal in ((b"x-account-quota-", False), (b"x-remove-account-quota-", True)):
            if not name.startswith(prefix):
                continue
            key = "swift:quota-" + name[len(prefix) :].decode("latin-1")
            if not _is_quota_key(call.context, key):
                continue
            change[key] = None if removal else parse_quota(value) or None
    if change:
        require_quota_admin(call)
    return change


def require_quota_admin(call: Call) -> None:
    """Raise 403 unless the caller is an administrator and the account is not the caller's own."""
    identity = call.identity
    if identity is None or not identity.admin or identity.account == call.account:
        raise SwiftError(403)


def _is_quota_key(context: SwiftContext, key: str) -> bool:
    base, separator, policy = key.partition(POLICY)
    if base not in {BYTES, COUNT}:
        return False
    if not separator:
        return True
    names = {name.lower() for p in context.store.policies for name in (p.name, *p.aliases)}
    if policy not in names:
        raise SwiftError(400, f"No policy named {policy!r}", html=True)
    return True


def parse_quota(value: bytes, message: str = "Invalid bytes quota.") -> str:
    """Return a quota as digits, or "" for none. Raise SwiftError 400 if invalid."""
    text = value.decode("latin-1").strip()
    if text and not (text.isascii() and text.isdigit() and len(text) < 20):
        raise SwiftError(400, message, html=True)
    return text


def account_headers(attributes: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return an account's quotas as headers."""
    return [
        ("X-Account-" + key.removeprefix("swift:").title(), value)
        for key, value in attributes.items()
        if key.startswith("swift:quota-")
    ]
