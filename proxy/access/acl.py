"""Access control lists: who has which permission on a bucket or an object, as it is asked for and as it is kept. Pure.

A list only adds to what an owner may do anyway. It is kept as `PERMISSION=grantee` pairs; a resource without one is private.
Reference: Amazon S3 User Guide, "Access control list (ACL) overview".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from core.errors import Corrupt, Refused
from proxy.access.principal import Principal, canonical_id

ATTRIBUTE = "s3:acl"
GRANTS_MAX = 100
ALL_USERS = "AllUsers"
AUTHENTICATED_USERS = "AuthenticatedUsers"
LOG_DELIVERY = "LogDelivery"
PUBLIC_GROUPS = frozenset({ALL_USERS, AUTHENTICATED_USERS})
GROUP_URIS = {
    ALL_USERS: "http://acs.amazonaws.com/groups/global/AllUsers",
    AUTHENTICATED_USERS: "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
    LOG_DELIVERY: "http://acs.amazonaws.com/groups/s3/LogDelivery",
}
GROUP_OF_URI = {uri: group for group, uri in GROUP_URIS.items()}

FULL_CONTROL = "FULL_CONTROL"
READ = "READ"
WRITE = "WRITE"
READ_ACP = "READ_ACP"
WRITE_ACP = "WRITE_ACP"
PERMISSIONS = frozenset({FULL_CONTROL, READ, WRITE, READ_ACP, WRITE_ACP})

# the one permission that allows an action, of the bucket's list or of the object's
OF_BUCKET = {
    "s3:ListBucket": READ,
    "s3:ListBucketVersions": READ,
    "s3:ListBucketMultipartUploads": READ,
    "s3:PutObject": WRITE,
    "s3:DeleteObject": WRITE,
    "s3:GetBucketAcl": READ_ACP,
    "s3:PutBucketAcl": WRITE_ACP,
}
OF_OBJECT = {
    "s3:GetObject": READ,
    "s3:GetObjectVersion": READ,
    "s3:GetObjectAcl": READ_ACP,
    "s3:GetObjectVersionAcl": READ_ACP,
    "s3:PutObjectAcl": WRITE_ACP,
    "s3:PutObjectVersionAcl": WRITE_ACP,
}

BUCKET_OWNER_FULL_CONTROL = "bucket-owner-full-control"
BUCKET_OWNER_READ = "bucket-owner-read"
_CANNED = {
    "private": (),
    "public-read": ((ALL_USERS, READ),),
    "public-read-write": ((ALL_USERS, READ), (ALL_USERS, WRITE)),
    "authenticated-read": ((AUTHENTICATED_USERS, READ),),
    "log-delivery-write": ((LOG_DELIVERY, WRITE), (LOG_DELIVERY, READ_ACP)),
    BUCKET_OWNER_READ: (),
    BUCKET_OWNER_FULL_CONTROL: (),
}
_OF_BUCKET_OWNER = {BUCKET_OWNER_READ: READ, BUCKET_OWNER_FULL_CONTROL: FULL_CONTROL}
_CANONICAL_ID = re.compile(r"[0-9a-f]{64}\Z")
_GRANTEE = re.compile(r'\s*(id|uri|emailAddress)\s*=\s*(?:"([^"]*)"|([^",\s]*))\s*\Z')

Resolve = Callable[[str], str | None]  # the canonical id of the account with an e-mail address


class Grant(NamedTuple):
    """`grantee`: a canonical user id or the name of a group."""

    grantee: str
    permission: str

    def reaches(self, principal: Principal, *, by_role: bool) -> bool:
        """Whether it is for somebody. `by_role`: what is given to the account is theirs to use."""
        if self.grantee == ALL_USERS:
            return True
        if self.grantee == AUTHENTICATED_USERS:
            return not principal.anonymous
        return (
            by_role and bool(principal.account) and self.grantee == canonical_id(principal.account)
        )

    def gives(self, permission: str) -> bool:
        """Whether it includes a permission."""
        return self.permission in {permission, FULL_CONTROL}


Grants = tuple[Grant, ...]


def checked(grants: Sequence[Grant]) -> Grants:
    """The grants, each once. Raises MalformedACLError for more than a list can have."""
    found = tuple(dict.fromkeys(grants))
    if len(found) > GRANTS_MAX:
        text = f"The access control list has more than {GRANTS_MAX} grants."
        raise Refused("MalformedACLError", text)
    return found


def canned(name: str, owner: str, bucket_owner: str) -> Grants | None:
    """What a canned list means on a resource of the account `owner`; None for an unknown name."""
    if name not in _CANNED:
        return None
    full = Grant(canonical_id(owner), FULL_CONTROL)
    grants = [full, *(Grant(*pair) for pair in _CANNED[name])]
    if name in _OF_BUCKET_OWNER and bucket_owner != owner:
        grants.append(Grant(canonical_id(bucket_owner), _OF_BUCKET_OWNER[name]))
    return tuple(grants)


def private(owner: str) -> Grants:
    """The list of a resource that was given none."""
    return (Grant(canonical_id(owner), FULL_CONTROL),)


def of_headers(headers: Mapping[str, str], resolve: Resolve | None = None) -> Grants:
    """What `x-amz-grant-*` headers ask for, given as texts by permission.

    Raises Refused: InvalidArgument, MalformedACLError, UnresolvableGrantByEmailAddress, and NotImplemented for addresses that
    nobody can look up.
    """
    grants = []
    for permission, text in headers.items():
        for part in text.split(","):
            found = _GRANTEE.match(part)
            if found is None:
                raise Refused("InvalidArgument", "Argument format not recognized")
            kind, value = found[1], found[2] if found[2] is not None else found[3]
            grants.append(Grant(grantee(kind, value, resolve), permission))
    return checked(grants)


def grantee(kind: str, value: str, resolve: Resolve | None = None) -> str:
    """Who is meant by an `id`, `uri` or `emailAddress`. Raises Refused as `of_headers` does."""
    if kind == "uri":
        if value not in GROUP_OF_URI:
            raise Refused("InvalidArgument", "Invalid group uri")
        return GROUP_OF_URI[value]
    if kind == "emailAddress":
        if resolve is None:
            raise Refused("NotImplemented", "Grants by emailAddress are not supported.")
        found = resolve(value)
        if found is None:
            raise Refused("UnresolvableGrantByEmailAddress")
        return found
    if not _CANONICAL_ID.match(value):
        raise Refused("InvalidArgument", "Invalid id")
    return value


def gives_others(grants: Grants, owner: str, permission: str | None = None) -> bool:
    """Whether anybody but the account `owner` is given a permission, or any at all."""
    own = canonical_id(owner)
    return any(
        grant.grantee != own and (permission is None or grant.gives(permission)) for grant in grants
    )


def is_public(grants: Grants) -> bool:
    """Whether anybody without a name is given anything."""
    return any(grant.grantee in PUBLIC_GROUPS for grant in grants)


def without_public(grants: Grants) -> Grants:
    """What is left for those with a name."""
    return tuple(grant for grant in grants if grant.grantee not in PUBLIC_GROUPS)


def to_attribute(grants: Grants, owner: str) -> str | None:
    """A list as one attribute of a resource of the account `owner`; a private one needs none."""
    return None if grants == private(owner) else encoded(grants)


def encoded(grants: Grants) -> str:
    """A list as text."""
    return " ".join(f"{permission}={who}" for who, permission in grants)


@lru_cache(maxsize=1024)
def decoded(text: str) -> Grants:
    """The list of an attribute. Raises Corrupt."""
    grants = []
    for pair in text.split():
        permission, _, who = pair.partition("=")
        if permission not in PERMISSIONS or not (who in GROUP_URIS or _CANONICAL_ID.match(who)):
            raise Corrupt("BadACL", f"an access control list cannot be read: {text[:200]}")
        grants.append(Grant(who, permission))
    return tuple(grants)
