"""Container ACLs: cleaning what a client sends, and deciding who may pass. Pure.

Syntax (OpenStack docs, "Access Control Lists"): comma-separated items; `.r:*`, `.r:host`, `.r:.domain`
and `.r:-host` speak about the Referer header, `.rlistings` lets referrers list, everything else names a
user, account or `account:user`, with `*` for any. Referrers make no sense for writing and are refused.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from urllib.parse import urlsplit

from proxy.caller import Identity

READ, WRITE = "swift:read", "swift:write"  # attributes of a container
DEFAULT_DOMAIN = "default"
EVERYBODY = "*:*"  # whoever has a token
# names that read like an id, a pair or a wildcard never grant: somebody could be named after another
PLAIN = re.compile(r"(?![0-9a-f]{32}$)[^:*,]+")
REFERRER_NAMES = frozenset({".r", ".ref", ".referer", ".referrer"})


def clean(value: str, *, write: bool) -> str:
    """Canonical form of an ACL header; raises ValueError with a message for the client."""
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
            items.append(".r:" + _clean_host(rest, item))
        else:
            raise ValueError(f"Unknown designator {designator!r} in ACL: {item!r}")
    return ",".join(items)


def _clean_host(host: str, item: str) -> str:
    sign = ""
    if host.startswith("-"):
        sign, host = "-", host[1:].strip()
    if host != "*" and host.startswith("*"):
        host = host[1:].strip()
    if host in {"", "."}:
        raise ValueError(f"No host/domain value after referrer designation in ACL: {item!r}")
    return sign + host


def referrer_allowed(referer: str, items: list[str]) -> bool:
    """True when the last referrer item that matches the Referer's host grants access."""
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


def has_names(identity: Identity) -> bool:
    """Whether a caller can be granted to by name: only inside the default domain names stand for one thing."""
    verified = identity.verified
    return (
        verified is not None
        and verified.user_domain_id == verified.project_domain_id == DEFAULT_DOMAIN
    )


def groups_of(identity: Identity, *, named: bool, own: bool) -> frozenset[str]:
    """What an ACL can call a caller.

    As Swift's keystoneauth: `project:user` by ids, with `*` for any of either; roles by name where the list is of their `own`
    project, in which they have these. With `named` also by the names of project and user: when both and the account that grants
    are of the default domain.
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
                EVERYBODY,
            }
        )
    users, projects = {"*", verified.user_id}, {"*", verified.project_id}
    if named:
        users.update(filter(PLAIN.fullmatch, [verified.user_name]))
        projects.update(filter(PLAIN.fullmatch, [verified.project_name]))
    pairs = {f"{project}:{user}" for project in projects if project for user in users if user}
    return frozenset(pairs.union(verified.roles if own else ()))


def is_public(acl: str) -> bool:
    """Whether a list lets anybody pass who is not named."""
    return any(
        item == EVERYBODY or (item.startswith(".r:") and not item.startswith(".r:-"))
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
    """Whether an ACL lets a caller pass whom it can call any of `groups`. `listing`: the request lists a container.

    `ignore_public`: only what is given to somebody by name counts.
    """
    items = acl.split(",")
    if ignore_public:
        return any(item in groups and item != EVERYBODY for item in items)
    if (not listing or ".rlistings" in items) and referrer_allowed(referer, items):
        return True
    return any(item in groups for item in items)
