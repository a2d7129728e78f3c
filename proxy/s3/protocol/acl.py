"""The S3 wire format of ACLs: headers and the `<AccessControlPolicy>` document. Pure.

The semantics of ACLs are in `proxy/access/acl.py`.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.aws.principal import canonical_id
from core.http.server import header_text
from proxy.access import acl
from proxy.access.acl import Grant, Grants
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.xml import Node, document, element

CANNED_HEADER = b"x-amz-acl"
GRANT_HEADERS = {
    b"x-amz-grant-full-control": acl.FULL_CONTROL,
    b"x-amz-grant-read": acl.READ,
    b"x-amz-grant-read-acp": acl.READ_ACP,
    b"x-amz-grant-write": acl.WRITE,
    b"x-amz-grant-write-acp": acl.WRITE_ACP,
}
# This canned ACL applies only to Amazon's own servers.
UNSUPPORTED_CANNED_ACLS = frozenset({"aws-exec-read"})
_XSI_NAMESPACE = "http://www.w3.org/2001/XMLSchema-instance"
_KINDS = {"ID": "id", "URI": "uri", "EmailAddress": "emailAddress"}


def canned_of(headers: Mapping[bytes, bytes]) -> str:
    """Return the name of a request's canned ACL, or "" if there is none."""
    value = headers.get(CANNED_HEADER)
    return "" if value is None else header_text(value)


def has_headers(headers: Mapping[bytes, bytes]) -> bool:
    """Return True if a request has ACL headers."""
    return CANNED_HEADER in headers or not GRANT_HEADERS.keys().isdisjoint(headers)


def parse_headers(headers: Mapping[bytes, bytes], owner: str, bucket_owner: str) -> Grants:
    """Parse a request's ACL headers for a resource of account `owner`.

    Raise S3Error or Refused if they are invalid.
    """
    header_grants = {
        permission: header_text(headers[name])
        for name, permission in GRANT_HEADERS.items()
        if name in headers
    }
    if CANNED_HEADER not in headers:
        return acl.parse_headers(header_grants)
    if header_grants:
        text = "Specifying both Canned ACLs and Header Grants is not allowed"
        raise S3Error("InvalidRequest", text)
    name = canned_of(headers)
    if name in UNSUPPORTED_CANNED_ACLS:
        raise not_implemented(CANNED_HEADER.decode())
    grants = acl.canned(name, owner, bucket_owner)
    if grants is None:
        raise invalid_argument("x-amz-acl", name, "Unknown canned ACL.")
    return grants


def parse_document(policy: Node, owner: str) -> Grants:
    """Parse an `<AccessControlPolicy>` for a resource of account `owner`.

    Raises:
        S3Error: MalformedACLError, or AccessDenied if the document changes the owner.
        Refused: A grantee is invalid, as in `acl.resolve_grantee`.
    """
    owner_node, list_node = policy.one("Owner"), policy.one("AccessControlList")
    if owner_node is None or list_node is None or len(policy.children) != 2:
        raise S3Error("MalformedACLError")
    if owner_node.only("ID", "DisplayName").value("ID") != canonical_id(owner):
        raise S3Error("AccessDenied", "The owner of a bucket or an object cannot be changed.")
    return acl.validate_grants([_parse_grant(node) for node in list_node.children])


def _parse_grant(node: Node) -> Grant:
    node.only("Grantee", "Permission")
    grantee, permission = node.one("Grantee"), node.value("Permission")
    if node.name != "Grant" or grantee is None or permission not in acl.PERMISSIONS:
        raise S3Error("MalformedACLError")
    identifiers = [child for child in grantee.children if child.name != "DisplayName"]
    if len(identifiers) != 1 or identifiers[0].name not in _KINDS:
        raise S3Error("MalformedACLError")
    return Grant(acl.resolve_grantee(_KINDS[identifiers[0].name], identifiers[0].text), permission)


def render(grants: Grants, owner: str, name: str = "") -> bytes:
    """Render the `<AccessControlPolicy>` of a resource of account `owner`.

    `name` is the owner's display name.
    """
    owner_id = canonical_id(owner)
    owner_xml = element("ID", owner_id) + (element("DisplayName", name) if name else "")
    rendered = "".join(
        _render_grant(grant, owner_xml if grant.grantee == owner_id else "") for grant in grants
    )
    return document(
        "AccessControlPolicy",
        f"<Owner>{owner_xml}</Owner><AccessControlList>{rendered}</AccessControlList>",
    )


def _render_grant(grant: Grant, identity_xml: str) -> str:
    kind = "CanonicalUser"
    if grant.grantee in acl.GROUP_URIS:
        kind, identity_xml = "Group", element("URI", acl.GROUP_URIS[grant.grantee])
    grantee_xml = identity_xml or element("ID", grant.grantee)
    return (
        f'<Grant><Grantee xmlns:xsi="{_XSI_NAMESPACE}" xsi:type="{kind}">{grantee_xml}</Grantee>'
        f"{element('Permission', grant.permission)}</Grant>"
    )
