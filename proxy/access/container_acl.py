"""Swift container ACLs: normalization and evaluation. Pure.

An ACL is a comma-separated list (OpenStack docs, "Access Control Lists"). `.r:*`, `.r:host`,
`.r:.domain` and `.r:-host` match the Referer header, and `.rlistings` lets referrers list the
container. Any other item names a user, an account or `account:user`, with `*` as a wildcard.
Referrer items are rejected in write ACLs.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from urllib.parse import urlsplit

from core.aws.caller import Identity

READ, WRITE = "swift:read", "swift:write"  # Container attributes.
DEFAULT_DOMAIN = "default"
ANY_AUTHENTICATED = "*:*"  # Any caller with a token.
# Names that look like an ID, a pair or a wildcard never grant access, because they could
# impersonate another user.
PLAIN_NAME = re.compile(r"(?![0-9a-f]{32}$)[^:*,]+")
REFERRER_NAMES = frozenset({".r", ".ref", ".referer", ".referrer"})


def normalize(value: str, *, write: bool) -> str:
    """Return the canonical form of an ACL header.

    Raises:
        ValueError: The header is invalid. The message is meant for the client.
    """
    items: list[str] = []
    for raw in value.split(","):
        item = raw.strip()
        if not item:
            continue
        designator, colon, rest = (part.strip() for part in item.partition(":"))
        if not colon or not designator.startswith("."):
            items.append(item)
        elif designator in REFERRER_NAMES:
            if write:
                raise ValueError(f"Referrers not allowed in write ACL: {item!r}")
            items.append(".r:" + _normalize_host(rest, item))
        else:
            raise ValueError(f"Unknown designator {designator!r} in ACL: {item!r}")
    return ",".join(items)


def _normalize_host(host: str, item: str) -> str:
    sign = ""
    if host.startswith("-"):
        sign, host = "-", host[1:].strip()
    if host != "*" and host.startswith("*"):
        host = host[1:].strip()
    if host in {"", "."}:
        raise ValueError(f"No host/domain value after referrer designation in ACL: {item!r}")
    return sign + host


def referrer_allowed(referer: str, items: list[str]) -> bool:
    """Return True if the last item that matches the Referer's host grants access."""
    allowed = False
    try:
        host = urlsplit(referer).hostname or "unknown"
    except ValueError:
        host = "unknown"
    for item in items:
        if not item.startswith(".r:"):
            continue
        pattern = item[3:]
        deny = pattern.startswith("-")
        if deny:
            pattern = pattern[1:]
        if pattern in {"*", host} or (pattern.startswith(".") and host.endswith(pattern)):
            allowed = not deny
    return allowed


def can_match_by_name(identity: Identity) -> bool:
    """Return True if a caller can be granted access by name.

    Names are unambiguous only in the default domain.
    """
    verified = identity.verified
    return (
        verified is not None
        and verified.user_domain_id == verified.project_domain_id == DEFAULT_DOMAIN
    )


def groups_of(identity: Identity, *, by_name: bool, same_project: bool) -> frozenset[str]:
    """Return the ACL items that match a caller, as in Swift's keystoneauth.

    The items are `project:user` pairs of IDs, with `*` allowed for either part.

    Args:
        identity: The authenticated caller.
        by_name: Also include pairs with the project and user names. Set this only if the
            caller's project, the user and the ACL's account are all in the default domain.
        same_project: The ACL belongs to the caller's project, so role names are included too.
    """
    verified = identity.verified
    if verified is None:
        return frozenset(
            {
                identity.user.partition(":")[0],
                identity.user,
                identity.account,
                f"{identity.account}:{identity.user}",
                f"{identity.account}:*",
                f"*:{identity.user}",
                ANY_AUTHENTICATED,
            }
        )
    users, projects = {"*", verified.user_id}, {"*", verified.project_id}
    if by_name:
        users.update(filter(PLAIN_NAME.fullmatch, [verified.user_name]))
        projects.update(filter(PLAIN_NAME.fullmatch, [verified.project_name]))
    pairs = {f"{project}:{user}" for project in projects if project for user in users if user}
    return frozenset(pairs.union(verified.roles if same_project else ()))


def is_public(acl: str) -> bool:
    """Return True if an ACL grants access to callers that it does not name."""
    return any(
        item == ANY_AUTHENTICATED or (item.startswith(".r:") and not item.startswith(".r:-"))
        for item in acl.split(",")
    )


def permits(
    acl: str,
    groups: Collection[str],
    *,
    referer: str,
    listing: bool = False,
    ignore_public: bool = False,
) -> bool:
    """Return True if an ACL admits a caller identified by any of `groups`.

    `listing` means that the request lists a container. With `ignore_public`, only grants to named
    callers count.
    """
    items = acl.split(",")
    if ignore_public:
        return any(item in groups and item != ANY_AUTHENTICATED for item in items)
    if (not listing or ".rlistings" in items) and referrer_allowed(referer, items):
        return True
    return any(item in groups for item in items)
