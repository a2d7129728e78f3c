"""S3 operations for bucket policies, ACLs, ownership and public access blocks.

This module parses, validates, stores and returns these settings. `proxy/access/` evaluates them.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from core.aws import policy
from core.http.server import Response, header_text
from proxy.access import acl as access_acl
from proxy.access import ownership, public_access_block
from proxy.access.acl import Grants
from proxy.access.ownership import FOREIGN_ATTRIBUTE
from proxy.access.public_access_block import PublicAccessBlock, public_access_block_of
from proxy.access.public_policy import is_public
from proxy.notification.rules import ACL_PUT
from proxy.notification.selection import name_event
from proxy.s3 import metadata
from proxy.s3.authorization import check_new_object_acl, reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.protocol import acl
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.protocol.xml import Node, document, element
from proxy.s3.source import read_object
from proxy.s3.versioning import version_of
from store.record import Draft, ObjectRecord

WRITE_ACTIONS = ("s3:PutObject",)  # Actions that let other accounts create objects in a bucket.
OWNERSHIP_HEADER = b"x-amz-object-ownership"
PUBLIC_BLOCK_ELEMENTS = (
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
)
JSON_TYPE = ("Content-Type", "application/json")


async def _bucket_attributes(call: Call) -> Mapping[str, str]:
    """Return the bucket's attributes, or raise NotFound."""
    return (await call.store.get_container(call.account, call.bucket)).attributes


async def _update_bucket(
    call: Call, change: Mapping[str, str | None], *, foreign: bool = False
) -> None:
    """Change a bucket's attributes.

    With `foreign`, also mark the bucket as possibly holding objects that other accounts wrote.
    """
    more = {FOREIGN_ATTRIBUTE: "1"} if foreign else {}
    await call.store.update_container(call.account, call.bucket, {**change, **more})


def _missing(call: Call, code: str) -> S3Error:
    return S3Error(code, fields=(("BucketName", call.bucket),))


# -- Policy ---------------------------------------------------------------------------------------


def _require_bucket_account(call: Call) -> None:
    """Raise MethodNotAllowed unless the caller is of the bucket's account or an admin.

    Other accounts cannot manage the policy, regardless of their grants.
    """
    if call.identity.account != call.account and not call.identity.admin:
        raise S3Error(
            "MethodNotAllowed", fields=(("Method", call.method), ("ResourceType", "BUCKETPOLICY"))
        )


async def _policy_text(call: Call) -> str:
    text = (await _bucket_attributes(call)).get(policy.ATTRIBUTE)
    if text is None:
        raise _missing(call, "NoSuchBucketPolicy")
    return text


async def get_bucket_policy(call: Call) -> Response:
    """Handle GetBucketPolicy: return the document as it was submitted."""
    _require_bucket_account(call)
    return Response(200, [JSON_TYPE], (await _policy_text(call)).encode())


async def put_bucket_policy(call: Call) -> Response:
    """Handle PutBucketPolicy. The public access block may reject a public policy."""
    _require_bucket_account(call)
    bucket = await _bucket_attributes(call)
    try:
        text = (await call.read_body()).decode()
    except UnicodeDecodeError:
        raise S3Error("MalformedPolicy", "Policies must be UTF-8.") from None
    parsed = policy.parse(text, call.bucket)
    policy.check_bucket_keys(parsed)
    principal_names = policy.principals_in(text)
    ids = await call.accounts.ids_of(principal_names)
    policy.check_principals_exist(principal_names, ids)
    if public_access_block_of(bucket).block_policy and is_public(parsed):
        raise S3Error(
            "AccessDenied", "The bucket's public access block does not allow public policies."
        )
    principal_ids_json = json.dumps(policy.resolve_principal_ids(principal_names, ids))
    change = {policy.ATTRIBUTE: text, policy.PRINCIPAL_IDS_ATTRIBUTE: principal_ids_json}
    await _update_bucket(call, change, foreign=parsed.allows_others(WRITE_ACTIONS, call.account))
    return Response(204)


async def delete_bucket_policy(call: Call) -> Response:
    """Handle DeleteBucketPolicy."""
    _require_bucket_account(call)
    await _update_bucket(call, {policy.ATTRIBUTE: None, policy.PRINCIPAL_IDS_ATTRIBUTE: None})
    return Response(204)


async def get_bucket_policy_status(call: Call) -> Response:
    """Handle GetBucketPolicyStatus."""
    public = is_public(policy.parse(await _policy_text(call), call.bucket))
    return xml_response(document("PolicyStatus", element("IsPublic", _xml_bool(public))))


def _xml_bool(value: bool) -> str:  # noqa: FBT001 - the value to render
    return "true" if value else "false"


# -- Access control lists -------------------------------------------------------------------------


async def get_bucket_acl(call: Call) -> Response:
    """Handle GetBucketAcl: return the effective ACL, as Amazon does."""
    bucket = await _bucket_attributes(call)
    return _acl_response(call, bucket, bucket, call.account)


async def get_object_acl(call: Call) -> Response:
    """Handle GetObjectAcl."""
    stored_object = await read_object(call, call.snapshot(version_of(call.query)))
    object_ = stored_object.record.attributes
    bucket = await _bucket_attributes(call)
    return _acl_response(call, bucket, object_, ownership.owner_of(bucket, call.account, object_))


def _acl_response(
    call: Call, bucket: Mapping[str, str], resource: Mapping[str, str], owner: str
) -> Response:
    text = resource.get(access_acl.ATTRIBUTE) if ownership.has_acls(bucket) else None
    grants = access_acl.private(owner) if text is None else access_acl.decode(text)
    if public_access_block_of(bucket).ignore_acls:
        grants = access_acl.without_public(grants)
    return xml_response(
        acl.render(grants, owner, call.identity.user if owner == call.identity.account else "")
    )


async def put_bucket_acl(call: Call) -> Response:
    """Handle PutBucketAcl."""
    bucket = await _bucket_attributes(call)
    grants = await _requested_grants(call, call.account)
    _check_grants(bucket, grants, call.account)
    foreign = access_acl.grants_to_others(grants, call.account, access_acl.WRITE)
    await _update_bucket(
        call, {access_acl.ATTRIBUTE: access_acl.to_attribute(grants, call.account)}, foreign=foreign
    )
    return Response(200)


async def put_object_acl(call: Call) -> Response:
    """Handle PutObjectAcl."""
    version_id = version_of(call.query)
    object_ = (await read_object(call, call.snapshot(version_id))).record.attributes
    bucket = await _bucket_attributes(call)
    owner = ownership.owner_of(bucket, call.account, object_)
    grants = await _requested_grants(call, owner)
    _check_grants(bucket, grants, owner)
    acl_attribute = access_acl.to_attribute(grants, owner)

    def change(record: ObjectRecord) -> Draft:
        reauthorize(call, record)
        if ownership.owner_of(bucket, call.account, record.attributes) != owner:
            raise S3Error("OperationAborted")
        attributes = {k: v for k, v in record.attributes.items() if k != access_acl.ATTRIBUTE}
        return metadata.redraft(
            record,
            attributes
            if acl_attribute is None
            else attributes | {access_acl.ATTRIBUTE: acl_attribute},
        )

    name_event(ACL_PUT)
    await call.store.update_object(call.where, change, touch=False, version_id=version_id)
    return Response(200)


async def _requested_grants(call: Call, owner: str) -> Grants:
    """Return the ACL from a request's headers or body."""
    if not acl.has_headers(call.headers):
        return acl.parse_document(await _document(call), owner)
    if (await call.read_body()).strip():
        raise S3Error("UnexpectedContent")
    return acl.parse_headers(call.headers, owner, call.account)


async def _document(call: Call) -> Node:
    try:
        return await call.read_document("AccessControlPolicy")
    except S3Error as error:
        if error.code != "MalformedXML":
            raise
        raise S3Error("MalformedACLError") from None


def _check_grants(bucket: Mapping[str, str], grants: Grants, owner: str) -> None:
    """Reject a non-private ACL if ACLs are disabled, and a public ACL if those are blocked."""
    if not ownership.has_acls(bucket) and grants != access_acl.private(owner):
        raise S3Error("AccessControlListNotSupported")
    if public_access_block_of(bucket).block_acls and access_acl.is_public(grants):
        raise S3Error(
            "AccessDenied", "The bucket's public access block does not allow public ACLs."
        )


def new_object_attributes(call: Call, headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the owner and ACL attributes for a new object.

    Raise S3Error or Refused if the ACL is invalid or not allowed.
    """
    owner, bucket, identity = call.account, call.bucket_attributes, call.identity
    result: dict[str, str] = {}
    if identity.account != owner and not identity.admin:
        full_control = acl.canned_of(headers) == access_acl.BUCKET_OWNER_FULL_CONTROL
        owner = ownership.owner_of_new_object(
            identity.principal, bucket, owner, full_control=full_control
        )
        if owner != call.account:
            result[ownership.OWNER_ATTRIBUTE] = owner
    if not acl.has_headers(headers):
        return result
    grants = acl.parse_headers(headers, owner, call.account)
    acl_attribute = access_acl.to_attribute(grants, owner)
    if acl_attribute is not None:
        _check_grants(bucket, grants, owner)
        result[access_acl.ATTRIBUTE] = acl_attribute
        check_new_object_acl(call, result)
    return result


def new_bucket_attributes(headers: Mapping[bytes, bytes], account: str) -> dict[str, str]:
    """Return the ownership and ACL attributes from CreateBucket headers.

    Raises:
        S3Error: InvalidArgument, InvalidBucketAclWithObjectOwnership or another ACL error.
    """
    result: dict[str, str] = {}
    if OWNERSHIP_HEADER in headers:
        setting = header_text(headers[OWNERSHIP_HEADER])
        if setting not in ownership.SETTINGS:
            text = "Invalid x-amz-object-ownership header"
            raise invalid_argument(OWNERSHIP_HEADER.decode(), setting, text)
        result[ownership.ATTRIBUTE] = setting
    if acl.has_headers(headers):
        grants = acl.parse_headers(headers, account, account)
        acl_attribute = access_acl.to_attribute(grants, account)
        if acl_attribute is not None:
            _check_ownership(result, grants, account)
            result[access_acl.ATTRIBUTE] = acl_attribute
        if access_acl.grants_to_others(grants, account, access_acl.WRITE):
            result[FOREIGN_ATTRIBUTE] = "1"
    return result


def _check_ownership(bucket: Mapping[str, str], grants: Grants, account: str) -> None:
    """Reject disabling ACLs while the bucket's ACL grants access to others."""
    if not ownership.has_acls(bucket) and access_acl.grants_to_others(grants, account):
        raise S3Error("InvalidBucketAclWithObjectOwnership")


# -- Ownership ------------------------------------------------------------------------------------


async def get_bucket_ownership_controls(call: Call) -> Response:
    """Handle GetBucketOwnershipControls."""
    setting = (await _bucket_attributes(call)).get(ownership.ATTRIBUTE)
    if setting is None:
        raise _missing(call, "OwnershipControlsNotFoundError")
    rule = f"<Rule>{element('ObjectOwnership', setting)}</Rule>"
    return xml_response(document("OwnershipControls", rule))


async def put_bucket_ownership_controls(call: Call) -> Response:
    """Handle PutBucketOwnershipControls.

    ACLs can be disabled only if the bucket's ACL grants nothing to others.
    """
    bucket = await _bucket_attributes(call)
    node = await call.read_document("OwnershipControls")
    rule = node.one("Rule")
    setting = None if rule is None else rule.only("ObjectOwnership").value("ObjectOwnership")
    if setting not in ownership.SETTINGS or len(node.children) != 1:
        raise S3Error("MalformedXML")
    grants = access_acl.decode(bucket.get(access_acl.ATTRIBUTE, ""))
    _check_ownership({ownership.ATTRIBUTE: setting}, grants, call.account)
    await _update_bucket(call, {ownership.ATTRIBUTE: setting})
    return Response(200)


async def delete_bucket_ownership_controls(call: Call) -> Response:
    """Handle DeleteBucketOwnershipControls."""
    await _update_bucket(call, {ownership.ATTRIBUTE: None})
    return Response(204)


# -- Public access block --------------------------------------------------------------------------


async def get_public_access_block(call: Call) -> Response:
    """Handle GetPublicAccessBlock."""
    bucket = await _bucket_attributes(call)
    if public_access_block.ATTRIBUTE not in bucket:
        raise _missing(call, "NoSuchPublicAccessBlockConfiguration")
    settings = zip(PUBLIC_BLOCK_ELEMENTS, public_access_block_of(bucket), strict=True)
    elements = "".join(element(name, _xml_bool(enabled)) for name, enabled in settings)
    return xml_response(document("PublicAccessBlockConfiguration", elements))


async def put_public_access_block(call: Call) -> Response:
    """Handle PutPublicAccessBlock. It sets all four settings, and omitted ones are off."""
    node = await call.read_document("PublicAccessBlockConfiguration")
    if not node.children:
        raise S3Error("InvalidRequest", "Must specify at least one configuration.")
    if any(child.name not in PUBLIC_BLOCK_ELEMENTS for child in node.children):
        raise S3Error("MalformedXML")
    flags = [(node.value(name) or "false").strip().lower() for name in PUBLIC_BLOCK_ELEMENTS]
    if not {"true", "false"}.issuperset(flags):
        raise S3Error("MalformedXML")
    block = PublicAccessBlock(*(text == "true" for text in flags))
    await _update_bucket(call, {public_access_block.ATTRIBUTE: block.encoded()})
    return Response(200)


async def delete_public_access_block(call: Call) -> Response:
    """Handle DeletePublicAccessBlock."""
    await _update_bucket(call, {public_access_block.ATTRIBUTE: None})
    return Response(204)
