"""Access control lists as S3 clients send and see them: headers and the `<AccessControlPolicy>` document. Pure.

What a list means is said in `proxy/access/acl.py`.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.http.server import header_text
from proxy.access import acl
from proxy.access.acl import Grant, Grants
from proxy.access.principal import canonical_id
from proxy.s3.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.xml import Node, document, element

CANNED_HEADER = b"x-amz-acl"
GRANT_HEADERS = {
    b"x-amz-grant-full-control": acl.FULL_CONTROL,
    b"x-amz-grant-read": acl.READ,
    b"x-amz-grant-read-acp": acl.READ_ACP,
    b"x-amz-grant-write": acl.WRITE,
    b"x-amz-grant-write-acp": acl.WRITE_ACP,
}
NOT_BUILT = frozenset({"aws-exec-read"})  # it is for Amazon's own servers
_INSTANCE = "http://www.w3.org/2001/XMLSchema-instance"
_KINDS = {"ID": "id", "URI": "uri", "EmailAddress": "emailAddress"}


def canned_of(headers: Mapping[bytes, bytes]) -> str:
    """The canned list that a request names, "" for none."""
    value = headers.get(CANNED_HEADER)
    return "" if value is None else header_text(value)


def has_headers(headers: Mapping[bytes, bytes]) -> bool:
    """Whether a request brings a list in its headers."""
    return CANNED_HEADER in headers or not GRANT_HEADERS.keys().isdisjoint(headers)


def of_headers(headers: Mapping[bytes, bytes], owner: str, bucket_owner: str) -> Grants:
    """The list in a request's headers, for a resource of the account `owner`. Raises S3Error, Refused."""
    given = {
        permission: header_text(headers[name])
        for name, permission in GRANT_HEADERS.items()
        if name in headers
    }
    if CANNED_HEADER not in headers:
        return acl.of_headers(given)
    if given:
        text = "Specifying both Canned ACLs and Header Grants is not allowed"
        raise S3Error("InvalidRequest", text)
    name = canned_of(headers)
    if name in NOT_BUILT:
        raise not_implemented(CANNED_HEADER.decode())
    grants = acl.canned(name, owner, bucket_owner)
    if grants is None:
        raise invalid_argument("x-amz-acl", name, "The canned ACL is not known.")
    return grants


def of_document(policy: Node, owner: str) -> Grants:
    """The list of an `<AccessControlPolicy>` for a resource of the account `owner`.

    Raises MalformedACLError, AccessDenied for a document that gives the resource away, and Refused as `acl.grantee` does.
    """
    who, listed = policy.one("Owner"), policy.one("AccessControlList")
    if who is None or listed is None or len(policy.children) != 2:
        raise S3Error("MalformedACLError")
    if who.only("ID", "DisplayName").value("ID") != canonical_id(owner):
        raise S3Error("AccessDenied", "The owner of a bucket or an object cannot be changed.")
    return acl.checked([_grant(node) for node in listed.children])


def _grant(node: Node) -> Grant:
    node.only("Grantee", "Permission")
    grantee, permission = node.one("Grantee"), node.value("Permission")
    if node.name != "Grant" or grantee is None or permission not in acl.PERMISSIONS:
        raise S3Error("MalformedACLError")
    named = [child for child in grantee.children if child.name != "DisplayName"]
    if len(named) != 1 or named[0].name not in _KINDS:
        raise S3Error("MalformedACLError")
    return Grant(acl.grantee(_KINDS[named[0].name], named[0].text), permission)


def render(grants: Grants, owner: str, name: str = "") -> bytes:
    """The `<AccessControlPolicy>` of a resource of the account `owner`; `name` is what its people know it by."""
    own = canonical_id(owner)
    shown = element("ID", own) + (element("DisplayName", name) if name else "")
    rendered = "".join(_rendered(grant, shown if grant.grantee == own else "") for grant in grants)
    return document(
        "AccessControlPolicy",
        f"<Owner>{shown}</Owner><AccessControlList>{rendered}</AccessControlList>",
    )


def _rendered(grant: Grant, shown: str) -> str:
    kind = "CanonicalUser"
    if grant.grantee in acl.GROUP_URIS:
        kind, shown = "Group", element("URI", acl.GROUP_URIS[grant.grantee])
    who = shown or element("ID", grant.grantee)
    return (
        f'<Grant><Grantee xmlns:xsi="{_INSTANCE}" xsi:type="{kind}">{who}</Grantee>'
        f"{element('Permission', grant.permission)}</Grant>"
    )
