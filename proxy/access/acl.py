"""S3 access control lists for buckets and objects: parsing and storage format. Pure.

An ACL only adds to the owner's permissions. It is stored as `PERMISSION=grantee` pairs, and a
resource without an ACL is private.

Reference: Amazon S3 User Guide, "Access control list (ACL) overview".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from core.aws.principal import Principal, canonical_id
from core.errors import Corrupt, Refused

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

# The permission that allows each action, in the bucket's ACL or the object's ACL.
BUCKET_PERMISSIONS = {
    "s3:ListBucket": READ,
    "s3:ListBucketVersions": READ,
    "s3:ListBucketMultipartUploads": READ,
    "s3:PutObject": WRITE,
    "s3:DeleteObject": WRITE,
    "s3:GetBucketAcl": READ_ACP,
    "s3:PutBucketAcl": WRITE_ACP,
}
OBJECT_PERMISSIONS = {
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
_BUCKET_OWNER_PERMISSIONS = {BUCKET_OWNER_READ: READ, BUCKET_OWNER_FULL_CONTROL: FULL_CONTROL}
_CANONICAL_ID = re.compile(r"[0-9a-f]{64}\Z")
_GRANTEE = re.compile(r'\s*(id|uri|emailAddress)\s*=\s*(?:"([^"]*)"|([^",\s]*))\s*\Z')

# Maps an email address to the canonical ID of its account.
EmailResolver = Callable[[str], str | None]


class Grant(NamedTuple):
    """One ACL entry. `grantee` is a canonical user ID or a group name."""

    grantee: str
    permission: str

    def applies_to(self, principal: Principal, *, uses_account_grants: bool) -> bool:
        """Return True if the grant applies to a principal.

        `uses_account_grants` means that the principal may use grants made to its account.
        """
        if self.grantee == ALL_USERS:
            return True
        if self.grantee == AUTHENTICATED_USERS:
            return not principal.anonymous
        return (
            uses_account_grants
            and bool(principal.account)
            and self.grantee == canonical_id(principal.account)
        )

    def includes(self, permission: str) -> bool:
        """Return True if the grant includes a permission."""
        return self.permission in {permission, FULL_CONTROL}


Grants = tuple[Grant, ...]


def validate_grants(grants: Sequence[Grant]) -> Grants:
    """Return the grants without duplicates.

    Raises:
        Refused: There are more than GRANTS_MAX grants (MalformedACLError).
    """
    unique_grants = tuple(dict.fromkeys(grants))
    if len(unique_grants) > GRANTS_MAX:
        text = f"The access control list has more than {GRANTS_MAX} grants."
        raise Refused("MalformedACLError", text)
    return unique_grants


def canned(name: str, owner: str, bucket_owner: str) -> Grants | None:
    """Expand a canned ACL for a resource of account `owner`, or None if unknown."""
    if name not in _CANNED:
        return None
    full = Grant(canonical_id(owner), FULL_CONTROL)
    grants = [full, *(Grant(*pair) for pair in _CANNED[name])]
    if name in _BUCKET_OWNER_PERMISSIONS and bucket_owner != owner:
        grants.append(Grant(canonical_id(bucket_owner), _BUCKET_OWNER_PERMISSIONS[name]))
    return tuple(grants)


def private(owner: str) -> Grants:
    """Return the default private ACL for a resource of account `owner`."""
    return (Grant(canonical_id(owner), FULL_CONTROL),)


def parse_headers(headers: Mapping[str, str], resolve: EmailResolver | None = None) -> Grants:
    """Parse the values of `x-amz-grant-*` headers, keyed by permission.

    Raises:
        Refused: InvalidArgument, MalformedACLError or UnresolvableGrantByEmailAddress, or
            NotImplemented for an email address if there is no resolver.
    """
    grants = []
    for permission, text in headers.items():
        for part in text.split(","):
            match = _GRANTEE.match(part)
            if match is None:
                raise Refused("InvalidArgument", "Argument format not recognized")
            kind, value = match[1], match[2] if match[2] is not None else match[3]
            grants.append(Grant(resolve_grantee(kind, value, resolve), permission))
    return validate_grants(grants)


def resolve_grantee(kind: str, value: str, resolve: EmailResolver | None = None) -> str:
    """Resolve an `id`, `uri` or `emailAddress` to a canonical ID or group name.

    Raise Refused as `parse_headers` does.
    """
    if kind == "uri":
        if value not in GROUP_OF_URI:
            raise Refused("InvalidArgument", "Invalid group uri")
        return GROUP_OF_URI[value]
    if kind == "emailAddress":
        if resolve is None:
            raise Refused("NotImplemented", "Grants by emailAddress are not supported.")
        resolved_id = resolve(value)
        if resolved_id is None:
            raise Refused("UnresolvableGrantByEmailAddress")
        return resolved_id
    if not _CANONICAL_ID.match(value):
        raise Refused("InvalidArgument", "Invalid id")
    return value


def grants_to_others(grants: Grants, owner: str, permission: str | None = None) -> bool:
    """Return True if a grantee other than `owner` has `permission` (any, if None)."""
    owner_id = canonical_id(owner)
    return any(
        grant.grantee != owner_id and (permission is None or grant.includes(permission))
        for grant in grants
    )


def is_public(grants: Grants) -> bool:
    """Return True if the ACL grants anything to a public group."""
    return any(grant.grantee in PUBLIC_GROUPS for grant in grants)


def without_public(grants: Grants) -> Grants:
    """Return the ACL without its grants to public groups."""
    return tuple(grant for grant in grants if grant.grantee not in PUBLIC_GROUPS)


def to_attribute(grants: Grants, owner: str) -> str | None:
    """Encode an ACL as an attribute value, or return None if it is private to `owner`."""
    return None if grants == private(owner) else encode(grants)


def encode(grants: Grants) -> str:
    """Encode an ACL as space-separated `PERMISSION=grantee` pairs."""
    return " ".join(f"{permission}={grantee_id}" for grantee_id, permission in grants)


@lru_cache(maxsize=1024)
def decode(text: str) -> Grants:
    """Decode an ACL from its attribute value. Raise Corrupt if it is invalid."""
    grants = []
    for pair in text.split():
        permission, _, grantee_id = pair.partition("=")
        if permission not in PERMISSIONS or not (
            grantee_id in GROUP_URIS or _CANONICAL_ID.match(grantee_id)
        ):
            raise Corrupt("BadACL", f"an access control list cannot be read: {text[:200]}")
        grants.append(Grant(grantee_id, permission))
    return tuple(grants)
