"""Mapping of S3 operations to permissions, and authorization of requests.

Condition values are gathered only if a policy applies. The object is read first only if it can
change the result. A denied caller does not learn whether the object exists.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from core.aws import policy
from core.aws.actions import is_read_only
from core.aws.caller import Identity
from core.aws.condition import UNKNOWN, request_tag_conditions
from core.aws.condition_values import common_context
from core.errors import RingstackError
from core.http.server import header_text
from proxy.access.decision import INITIATOR_ACTIONS, TAGS_ATTRIBUTE, decide
from proxy.authorization import (
    LISTING_UNKNOWN,
    AccessRequester,
    AuthorizationResult,
    authorize,
    has_policy,
    is_allowed_by_role,
    is_restricted,
    with_reauthorization,
    write_context,
)
from proxy.bucket_directory import BucketLocation
from proxy.encryption.envelope import kms_key_name
from proxy.s3 import lock, upload
from proxy.s3.call import Call
from proxy.s3.protocol.condition import reveals_object
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import source_path
from proxy.s3.sigv4 import parse_time
from proxy.s3.versioning import format_version_id, version_of
from proxy.snapshot import Snapshot
from store.contract import Check
from store.record import OBJECTS, UPLOADS, ObjectName, ObjectRecord

# The action for each operation, without `s3:`. Bulk deletions are authorized per object, and copies
# also for their source.
ACTIONS = {
    "ListBuckets": "ListAllMyBuckets",
    "HeadBucket": "ListBucket",
    "ListObjects": "ListBucket",
    "ListObjectsV2": "ListBucket",
    "ListObjectVersions": "ListBucketVersions",
    "ListMultipartUploads": "ListBucketMultipartUploads",
    "GetBucketCors": "GetBucketCORS",
    "PutBucketCors": "PutBucketCORS",
    "DeleteBucketCors": "PutBucketCORS",
    "DeleteBucketTagging": "PutBucketTagging",
    "GetBucketLifecycleConfiguration": "GetLifecycleConfiguration",
    "PutBucketLifecycleConfiguration": "PutLifecycleConfiguration",
    "DeleteBucketLifecycle": "PutLifecycleConfiguration",
    "GetBucketEncryption": "GetEncryptionConfiguration",
    "PutBucketEncryption": "PutEncryptionConfiguration",
    "DeleteBucketEncryption": "PutEncryptionConfiguration",
    "GetBucketReplication": "GetReplicationConfiguration",
    "PutBucketReplication": "PutReplicationConfiguration",
    "DeleteBucketReplication": "PutReplicationConfiguration",
    "GetPublicAccessBlock": "GetBucketPublicAccessBlock",
    "PutPublicAccessBlock": "PutBucketPublicAccessBlock",
    "DeletePublicAccessBlock": "PutBucketPublicAccessBlock",
    "DeleteBucketOwnershipControls": "PutBucketOwnershipControls",
    "GetBucketAccelerateConfiguration": "GetAccelerateConfiguration",
    "GetBucketNotificationConfiguration": "GetBucketNotification",
    "PutBucketNotificationConfiguration": "PutBucketNotification",
    "GetObjectLockConfiguration": "GetBucketObjectLockConfiguration",
    "PutObjectLockConfiguration": "PutBucketObjectLockConfiguration",
    "HeadObject": "GetObject",
    "PostObject": "PutObject",
    "CopyObject": "PutObject",
    "CreateMultipartUpload": "PutObject",
    "UploadPart": "PutObject",
    "UploadPartCopy": "PutObject",
    "CompleteMultipartUpload": "PutObject",
    "ListParts": "ListMultipartUploadParts",
}
# Operations that their handlers authorize, per object or after parsing the request document.
AUTHORIZED_BY_HANDLER = frozenset(
    {
        "CreateBucket", "DeleteObjects", "PutObjectTagging", "PutObjectRetention",
        "PutObjectLegalHold",
    }
)  # fmt: skip
# Actions that have a different name when the request names a version.
VERSIONED_ACTIONS = frozenset(
    {
        "GetObject", "DeleteObject", "GetObjectAcl", "PutObjectAcl", "GetObjectTagging",
        "PutObjectTagging", "DeleteObjectTagging", "GetObjectAttributes",
    }
)  # fmt: skip
# Actions that accept a version id and keep their name.
TAKES_VERSION = frozenset(
    {
        "GetObjectRetention", "PutObjectRetention", "GetObjectLegalHold", "PutObjectLegalHold",
        "UpdateObjectEncryption",
    }
)  # fmt: skip
BEFORE_COMPLETION = frozenset({"CreateMultipartUpload", "UploadPart", "UploadPartCopy"})
CONTINUES_UPLOAD = frozenset({"UploadPart", "UploadPartCopy", "CompleteMultipartUpload"})
WRITE_ACTIONS = frozenset({"PutObject", "DeleteObject", "DeleteObjectVersion"})
_CONDITION_HEADERS = (b"x-amz-",)
LISTING = "s3:ListBucket"
KEY_ID = "s3:x-amz-server-side-encryption-aws-kms-key-id"

# Marks a permission that S3 requires in addition to one that the request has already passed.
SECONDARY = {"s3:secondarycheck": ("true",)}

ConditionValues = Mapping[str, Sequence[str]]
_Value = TypeVar("_Value")


async def authorize_operation(call: Call, operation: str) -> None:
    """Raise AccessDenied unless the caller may perform the operation."""
    if operation == "ListBuckets" and call.identity.key_buckets is not None:
        return  # The handler lists only the key's buckets.
    if operation not in AUTHORIZED_BY_HANDLER:
        await _authorize_operation(call, operation)


async def authorize_with_body(
    call: Call,
    operation: str,
    reading: Awaitable[_Value],
    extract_conditions: Callable[[_Value], ConditionValues],
) -> _Value:
    """Authorize an operation whose policy condition values come from the request body.

    `reading` reads and parses the body, and `extract_conditions` takes the condition values from
    the parsed document. If the document is invalid, an unauthorized caller gets AccessDenied
    instead of the parse error.

    Returns:
        The parsed document.
    """
    try:
        parsed = await reading
    except RingstackError:
        await _authorize_operation(call, operation)
        raise
    call.condition_values = extract_conditions(parsed)
    await _authorize_operation(call, operation)
    return parsed


def has_full_access(identity: Identity, account: str, attributes: Mapping[str, str]) -> bool:
    """Return True if the caller's role allows every action in a bucket of `account`."""
    return identity.operator and identity.account == account and not is_restricted(attributes)


async def _authorize_operation(call: Call, operation: str) -> None:
    identity, location = call.identity, call.location
    if has_full_access(identity, location.account, location.attributes):  # The usual case.
        return
    name = ACTIONS.get(operation, operation)
    version_id = None
    if name in VERSIONED_ACTIONS or name in TAKES_VERSION:
        version_id = version_of(call.query)
        if version_id is not None and name in VERSIONED_ACTIONS:
            name = name.replace("Object", "ObjectVersion", 1)
    action = "s3:" + name
    if action in INITIATOR_ACTIONS:
        await require(call, action, location, _upload_of(call))
        return
    if name in WRITE_ACTIONS and has_policy(identity, location.attributes):
        call.condition_values = {
            **call.condition_values,
            **await _write_values(call, operation, name),
        }
    await require_addressed(call, action, version_id)
    if name == "PutObject" and b"x-amz-tagging" in call.headers:
        await require_addressed(call, "s3:PutObjectTagging", extra=SECONDARY)
    if name in WRITE_ACTIONS and reveals_object(call.headers):
        read = "s3:GetObject" if version_id is None else "s3:GetObjectVersion"
        await require_addressed(call, read, version_id)
    if name.endswith("Attributes"):  # The attributes reveal the object's content.
        await require_addressed(call, action.removesuffix("Attributes"), version_id)
    if name in {"GetObject", "GetObjectAttributes"} and call.authorizations:
        await hide_if_missing(call, location, call.snapshot())


def _upload_of(call: Call) -> Snapshot:
    upload_id = call.query.get("uploadId", "")
    name = upload.upload_name(call.key, upload_id if upload.is_id(upload_id) else "")
    return Snapshot(call.store, call.name_of(name, UPLOADS))


async def _write_values(call: Call, operation: str, action_name: str) -> ConditionValues:
    """Return the policy condition values for a write or delete, such as `s3:if-match`.

    An operation that continues a multipart upload also inherits values from the upload's
    CreateMultipartUpload request.
    """
    if action_name != "PutObject":
        return write_context(call.headers, creates_object=None)
    creates_object = operation not in BEFORE_COMPLETION
    headers = call.headers if creates_object else {}
    values: dict[str, Sequence[str]] = {**write_context(headers, creates_object=creates_object)}
    if operation in CONTINUES_UPLOAD:
        values |= await _inherited_values(call)
    return values


async def _inherited_values(call: Call) -> ConditionValues:
    """Return the condition values from this upload's CreateMultipartUpload request."""
    attributes = await _upload_of(call).attributes()
    if attributes is None:
        # The retry of a successful completion finds the object in place of the upload.
        attributes = await call.snapshot().attributes()
        if attributes is None or attributes.get(upload.UPLOAD_ID) != call.query.get("uploadId"):
            return {}
    values: dict[str, Sequence[str]] = {f"s3:{name}": () for name in upload.INHERITED_HEADERS}
    values |= _header_values(upload.initial_headers(attributes))
    values |= request_tag_conditions(attributes.get(TAGS_ATTRIBUTE, ""))
    values |= lock.condition_values(attributes, call.env.wall_us())
    return values


async def require(
    call: Call,
    action: str,
    location: BucketLocation,
    target: Snapshot,
    extra: ConditionValues | None = None,
) -> AuthorizationResult | None:
    """Authorize `action` on `target`: an object, an upload or, if unnamed, the bucket.

    `extra` has condition values that apply only to this target.

    Returns:
        The result for `commit_check`, or None if the caller's role alone allows the action.

    Raises:
        S3Error: AccessDenied, or NoSuchKey for a read of a missing key that the caller may list.
    """
    if is_allowed_by_role(call.identity, location.account, action) and not is_restricted(
        location.attributes
    ):
        return None

    def context() -> ConditionValues:
        values = {**request_context(call, target.version_id), **(extra or {})}
        # A request for an object cannot choose the prefix of a dynamic large object's listing.
        return {**values, **LISTING_UNKNOWN} if action == LISTING and call.key else values

    result = await authorize(call.store, _requester(call, context), action, location, target)
    if result.allowed:
        return result
    where = target.where
    if (
        is_read_only(action)
        and where.name
        and where.space == OBJECTS
        and await _may_list(call, location, where, {})
        and await target.attributes() is None
    ):
        raise S3Error("NoSuchKey", fields=(("Key", where.name),))
    raise _denied()


async def require_addressed(
    call: Call, action: str, version_id: bytes | None = None, extra: ConditionValues | None = None
) -> None:
    """Authorize `action` on the addressed object or bucket, raising as `require` does.

    The result is recorded in `call.authorizations`.
    """
    result = await require(call, action, call.location, call.snapshot(version_id), extra)
    if result is not None:
        call.authorizations.append(result)


async def hide_if_missing(call: Call, location: BucketLocation, target: Snapshot) -> None:
    """Raise AccessDenied if the object is missing and the caller may not list the bucket.

    A 404 would reveal which keys exist. Reference: Amazon S3 API, "GetObject", Permissions.
    """
    if await target.attributes() is None and not await _may_list(
        call, location, target.where, SECONDARY
    ):
        raise _denied()


async def _may_list(
    call: Call, location: BucketLocation, where: ObjectName, extra: ConditionValues
) -> bool:
    """Return True if the caller may list the bucket with the key as the prefix."""
    if is_allowed_by_role(call.identity, location.account, LISTING) and not is_restricted(
        location.attributes
    ):
        return True

    def context() -> ConditionValues:
        return {**request_context(call), **LISTING_UNKNOWN, **extra, "s3:prefix": (where.name,)}

    bucket = Snapshot(call.store, where._replace(name=""))
    return (
        await authorize(call.store, _requester(call, context), LISTING, location, bucket)
    ).allowed


async def is_allowed(call: Call, action: str, version: bytes | None = None) -> bool:
    """Return True if the caller may perform an action on the addressed object."""
    try:
        await require(call, action, call.location, call.snapshot(version))
    except S3Error:
        return False
    return True


def _requester(call: Call, context: Callable[[], ConditionValues]) -> AccessRequester:
    return AccessRequester(call.identity, call.header(b"referer") or "", context, call.accounts)


def commit_check(
    results: Iterable[AuthorizationResult | None], check: Check | None = None
) -> Check | None:
    """Return a write condition that re-checks `results` and then runs `check`."""
    return with_reauthorization(results, check, _denied)


def reauthorize(call: Call, record: ObjectRecord | None) -> None:
    """Raise AccessDenied unless the request may change this record."""
    check = commit_check(call.authorizations)
    if check is not None:
        check(record)


def _denied() -> S3Error:
    return S3Error("AccessDenied")


def check_new_object_acl(call: Call, attributes: Mapping[str, str]) -> None:
    """Raise AccessDenied unless the caller may set the ACL of a new object."""
    if not call.authorizations:
        return  # The caller's role allows every action in this bucket.
    write, bucket = call.authorizations[0].request, call.bucket_attributes
    decision = decide(write._replace(action="s3:PutObjectAcl"), bucket, attributes)
    if decision.allowed:
        return
    # A WRITE grantee sets the ACL of a new object as its owner. Anonymous uploads belong to the
    # bucket owner here, so the grant itself has to be checked.
    without_policy = {name: value for name, value in bucket.items() if name != policy.ATTRIBUTE}
    if decision.final or not write.principal.anonymous or not decide(write, without_policy).allowed:
        raise _denied()


def _header_values(headers: Mapping[str, str]) -> dict[str, Sequence[str]]:
    values: dict[str, Sequence[str]] = {f"s3:{name}": (text,) for name, text in headers.items()}
    if KEY_ID in values:
        key_name = kms_key_name(values[KEY_ID][0])
        # All three forms identify the same key.
        values[KEY_ID] = (*values[KEY_ID], key_name, f"alias/{key_name}")
    return values


def request_context(call: Call, version: bytes | None = None) -> dict[str, Sequence[str]]:
    """Return a request's condition values, by lower-case key.

    `version` is the addressed object version, if any.
    """
    now_us = call.env.wall_us()
    values: dict[str, Sequence[str]] = {}
    values |= common_context(
        now_us,
        call.peer,
        is_secure=call.base_url.startswith("https:"),
        tls_version=call.tls_version,
        referer=call.header(b"referer"),
        user_agent=call.header(b"user-agent"),
    )
    values |= _header_values(
        {
            header_text(name): header_text(value)
            for name, value in call.headers.items()
            if name.startswith(_CONDITION_HEADERS)
        }
    )
    if b"x-amz-copy-source" in call.headers:
        source = source_path(header_text(call.headers[b"x-amz-copy-source"]))[0]
        values["s3:x-amz-copy-source"] = (source, "/" + source)  # Policies use either form.
    for key in ("prefix", "delimiter", "max-keys"):
        if key in call.query and not call.key:
            values["s3:" + key] = (call.query[key],)
    if version is not None:
        values["s3:versionid"] = (format_version_id(version),)
    elif "versionId" in call.query:
        values["s3:versionid"] = (call.query["versionId"],)
    if (
        b"x-amz-copy-source" not in call.headers
        or call.headers.get(b"x-amz-tagging-directive") == b"REPLACE"
    ):  # Otherwise, the copy does not get the request's tags.
        values |= request_tag_conditions(call.header(b"x-amz-tagging") or "")
    values |= _lock_conditions(call, now_us)
    if call.identity.account:
        values |= _signature_conditions(call, now_us)
    values |= call.condition_values
    return values


def _signature_conditions(call: Call, now_us: int) -> ConditionValues:
    """Return the values of `s3:signatureversion`, `s3:signatureage` and `s3:authtype`.

    The age is UNKNOWN if the request has no signing time, as with form uploads and Signature
    Version 2 presigned URLs.
    """
    signed = call.verified.signed
    is_query_auth = b"authorization" not in call.headers
    signed_s = None if is_query_auth and not signed.presigned else parse_time(signed.timestamp)
    age = UNKNOWN if signed_s is None else str(now_us // 1000 - signed_s * 1000)
    return {
        "s3:signatureversion": ("AWS4-HMAC-SHA256" if signed.scope.date else "AWS",),
        "s3:signatureage": (age,),
        "s3:authtype": ("REST-QUERY-STRING" if is_query_auth else "REST-HEADER",),
    }


def _lock_conditions(call: Call, now_us: int) -> ConditionValues:
    """Return the condition values for retention and legal hold headers.

    Invalid headers are ignored here and rejected by the handler.
    """
    try:
        return lock.condition_values(lock.parse_headers(call.headers, now_us), now_us)
    except S3Error:
        return {}
