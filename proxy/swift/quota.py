"""Quotas of containers and accounts, as Swift's headers set and tell them; `proxy.quota` applies them.

Containers: X-Container-Meta-Quota-Bytes and -Count. Accounts, set by administrators only:
X-Account-Quota-Bytes and -Count, each also `-Policy-<name>`, and the older X-Account-Meta-Quota-Bytes.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.quota import BYTES, COUNT, POLICY, QuotaExceeded
from proxy.swift.call import Call, SwiftContext
from proxy.swift.errors import SwiftError


async def check_quota(call: Call, account: str, container: str, size: int | None) -> int | None:
    """Bytes that may still be stored, None when no quota limits them.

    `size` of the new object in bytes, None when unknown. Raises SwiftError 413, NotFound.
    """
    try:
        return await call.site.quotas.room(account, container, size, now_us=call.now_us)
    except QuotaExceeded as error:
        raise SwiftError(413, error.message, html=True) from None


# -- setting -----------------------------------------------------------------------------------


def account_change(call: Call) -> dict[str, str | None]:
    """Quotas that the headers of an account POST set or remove; SwiftError 400 or 403."""
    change: dict[str, str | None] = {}
    for name, value in call.headers.items():
        for prefix, removal in ((b"x-account-quota-", False), (b"x-remove-account-quota-", True)):
            if not name.startswith(prefix):
                continue
            key = "swift:quota-" + name[len(prefix) :].decode("latin-1")
            if not _is_key(call.site, key):
                continue
            change[key] = None if removal else number(value) or None
    if change:
        require_setter(call)
    return change


def require_setter(call: Call) -> None:
    """Quotas of an account are set by an administrator, and never by its own users."""
    identity = call.identity
    if identity is None or not identity.admin or identity.account == call.account:
        raise SwiftError(403)


def _is_key(site: SwiftContext, key: str) -> bool:
    base, found, policy = key.partition(POLICY)
    if base not in {BYTES, COUNT}:
        return False
    if not found:
        return True
    names = {name.lower() for p in site.store.policies for name in (p.name, *p.aliases)}
    if policy not in names:
        raise SwiftError(400, f"No policy named {policy!r}", html=True)
    return True


def number(value: bytes, message: str = "Invalid bytes quota.") -> str:
    """A quota as text: empty for none, else a whole number; SwiftError 400."""
    text = value.decode("latin-1").strip()
    if text and not (text.isascii() and text.isdigit() and len(text) < 20):
        raise SwiftError(400, message, html=True)
    return text


def account_headers(attributes: Mapping[str, str]) -> list[tuple[str, str]]:
    """Quotas of an account as headers."""
    return [
        ("X-Account-" + key.removeprefix("swift:").title(), value)
        for key, value in attributes.items()
        if key.startswith("swift:quota-")
    ]
