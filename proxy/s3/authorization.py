"""Which permission an S3 request needs, and whether its caller has it.

What the rules of access may ask about a request is gathered only where a bucket has a policy; the object is read first only where
it can change the answer. A stranger who is refused does not learn whether the object exists.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from core.errors import RingstackError
from core.http.server import header_text
from proxy import authorization
from proxy.access import policy
from proxy.access.actions import reads
from proxy.access.condition import UNKNOWN, request_tag_conditions
from proxy.access.decision import OF_UPLOADER, TAGS_ATTRIBUTE, decide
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
from proxy.encryption.envelope import name_of
from proxy.s3 import lock, upload
from proxy.s3.call import Call
from proxy.s3.condition import tells
from proxy.s3.errors import S3Error
from proxy.s3.route import source_path
from proxy.s3.sigv4 import parse_time
from proxy.s3.versioning import shown, version_of
from proxy.snapshot import Snapshot
from store.contract import Check
from store.record import OBJECTS, UPLOADS, ObjectName, ObjectRecord

# By operation, without the `s3:`. Deletions of many objects are decided one by one, copies for their source too.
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
# Their handlers ask: for each object, or once they know what the document says.
UNDECIDED = frozenset(
    {
        "CreateBucket", "DeleteObjects", "PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold",
    }
)  # fmt: skip
# actions that have another name for a version that the request names
OF_VERSIONS = frozenset(
    {
        "GetObject", "DeleteObject", "GetObjectAcl", "PutObjectAcl", "GetObjectTagging", "PutObjectTagging",
        "DeleteObjectTagging", "GetObjectAttributes",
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
CHANGES = frozenset({"PutObject", "DeleteObject", "DeleteObjectVersion"})
_CONDITION_HEADERS = (b"x-amz-",)
LISTING = "s3:ListBucket"
KEY_ID = "s3:x-amz-server-side-encryption-aws-kms-key-id"

Told = Mapping[str, Sequence[str]]
_Said = TypeVar("_Said")


async def allow(call: Call, operation: str) -> None:
    """Raise AccessDenied unless the caller may do what was asked."""
    if operation not in UNDECIDED:
        await _allow(call, operation)


async def authorize_with_body(
    call: Call, operation: str, reading: Awaitable[_Said], tell: Callable[[_Said], Told]
) -> _Said:
    """The same where a document says what conditions may ask, which `tell` finds in it. Gives back what was read.

    Who may not do it whatever the document says is not told what is wrong with it.
    """
    try:
        said = await reading
    except RingstackError:
        await _allow(call, operation)
        raise
    call.told = tell(said)
    await _allow(call, operation)
    return said


async def _allow(call: Call, operation: str) -> None:
    identity, place = call.identity, call.place
    if (
        identity.operator
        and identity.account == place.account
        and not is_restricted(place.attributes)
    ):
        return  # the usual case, made short: their role lets them do everything there
    name = ACTIONS.get(operation, operation)
    version_id = None
    if name in OF_VERSIONS or name in TAKES_VERSION:
        version_id = version_of(call.query)
        if version_id is not None and name in OF_VERSIONS:
            name = name.replace("Object", "ObjectVersion", 1)
    action = "s3:" + name
    if action in OF_UPLOADER:
        await require(call, action, place, _upload_of(call))
        return
    if name in CHANGES and has_policy(identity, place.attributes):
        call.told = {**call.told, **await _write_values(call, operation, name)}
    await require_addressed(call, action, version_id)
    if name == "PutObject" and b"x-amz-tagging" in call.headers:
        await require_addressed(call, "s3:PutObjectTagging")
    if name in CHANGES and tells(call.headers):
        read = "s3:GetObject" if version_id is None else "s3:GetObjectVersion"
        await require_addressed(call, read, version_id)
    if name.endswith("Attributes"):  # they tell of what is in it
        await require_addressed(call, action.removesuffix("Attributes"), version_id)
    if name in {"GetObject", "GetObjectAttributes"} and call.answers:
        await hide_if_missing(call, place, call.snapshot())


def _upload_of(call: Call) -> Snapshot:
    upload_id = call.query.get("uploadId", "")
    name = upload.upload_name(call.key, upload_id if upload.is_id(upload_id) else "")
    return Snapshot(call.store, call.name_of(name, UPLOADS))


async def _write_values(call: Call, operation: str, action_name: str) -> Told:
    """Return the condition values that depend on the kind of write."""
    if action_name != "PutObject":
        return write_context(call.headers, creates_object=None)
    creates_object = operation not in BEFORE_COMPLETION
    headers = call.headers if creates_object else {}
    values: dict[str, Sequence[str]] = {**write_context(headers, creates_object=creates_object)}
    if operation in CONTINUES_UPLOAD:
        values |= await _inherited_values(call)
    return values


async def _inherited_values(call: Call) -> Told:
    """Return the condition values of the CreateMultipartUpload request that this one continues."""
    attributes = await _upload_of(call).attributes()
    if attributes is None:
        # The retry of a successful completion finds the object in place of the upload.
        attributes = await call.snapshot().attributes()
        if attributes is None or attributes.get(upload.UPLOAD_ID) != call.query.get("uploadId"):
            return {}
    values: dict[str, Sequence[str]] = {f"s3:{name}": () for name in upload.INHERITED_HEADERS}
    values |= _header_values(upload.initial_headers(attributes))
    values |= request_tag_conditions(attributes.get(TAGS_ATTRIBUTE, ""))
    values |= lock.told(attributes, call.env.wall_us())
    return values


async def require(
    call: Call, action: str, place: BucketLocation, target: Snapshot, extra: Told | None = None
) -> AuthorizationResult | None:
    """Authorize `action` on `target`, an object, an upload or (without a name) the bucket `place`.

    `extra` has condition values that apply to this target alone.
    Returns the answer for `at_commit`, or None if the caller's role alone allows the action.
    Raises AccessDenied, or NoSuchKey for a read of a missing key that the caller may list.
    """
    if is_allowed_by_role(call.identity, place.account, action) and not is_restricted(
        place.attributes
    ):
        return None

    def context() -> Told:
        values = {**context_of(call, target.version_id), **(extra or {})}
        # A request for an object cannot choose the prefix of a dynamic large object's listing.
        return {**values, **LISTING_UNKNOWN} if action == LISTING and call.key else values

    answer = await authorize(call.store, _asker(call, context), action, place, target)
    if answer.allowed:
        return answer
    where = target.where
    if (
        reads(action)
        and where.name
        and where.space == OBJECTS
        and await _may_list(call, place, where)
        and await target.attributes() is None
    ):
        raise S3Error("NoSuchKey", fields=(("Key", where.name),))
    raise _denied()


async def require_addressed(call: Call, action: str, version_id: bytes | None = None) -> None:
    """Authorize `action` on the addressed object or bucket, and record it in `call.answers`.

    Raises the errors of `require`.
    """
    answer = await require(call, action, call.place, call.snapshot(version_id))
    if answer is not None:
        call.answers.append(answer)


async def hide_if_missing(call: Call, place: BucketLocation, target: Snapshot) -> None:
    """Raise AccessDenied for a missing key that the caller may not list.

    Reference: Amazon S3 API, "GetObject", Permissions.
    """
    if await target.attributes() is None and not await _may_list(call, place, target.where):
        raise _denied()


async def _may_list(call: Call, place: BucketLocation, where: ObjectName) -> bool:
    """Return True if the caller may list the bucket with the key as the prefix."""
    if is_allowed_by_role(call.identity, place.account, LISTING) and not is_restricted(
        place.attributes
    ):
        return True

    def context() -> Told:
        return {**context_of(call), **LISTING_UNKNOWN, "s3:prefix": (where.name,)}

    bucket = Snapshot(call.store, where._replace(name=""))
    return (await authorize(call.store, _asker(call, context), LISTING, place, bucket)).allowed


async def may(call: Call, action: str, version: bytes | None = None) -> bool:
    """Whether the caller may do an action to the object that a request is about."""
    try:
        await require(call, action, call.place, call.snapshot(version))
    except S3Error:
        return False
    return True


def _asker(call: Call, context: Callable[[], Told]) -> AccessRequester:
    return AccessRequester(call.identity, call.header(b"referer") or "", context, call.accounts)


def at_commit(
    answers: Iterable[AuthorizationResult | None], check: Check | None = None
) -> Check | None:
    """Return the condition of a write: `answers` still hold for the record, and so does `check`."""
    return with_reauthorization(answers, check, _denied)


def reauthorize(call: Call, record: ObjectRecord | None) -> None:
    """Raise AccessDenied unless the request is allowed on the record that it is about to change."""
    check = at_commit(call.answers)
    if check is not None:
        check(record)


def _denied() -> S3Error:
    return S3Error("AccessDenied")


def check_acl_of_new(call: Call, attributes: Mapping[str, str]) -> None:
    """Who writes an object with an access control list needs the right to set one. Raises AccessDenied."""
    if not call.answers:
        return  # The caller's role allows every action in this bucket.
    write, bucket = call.answers[0].question, call.settings
    verdict = decide(write._replace(action="s3:PutObjectAcl"), bucket, attributes)
    if verdict.allowed:
        return
    # A WRITE grantee sets the ACL of a new object as its owner. Anonymous uploads belong to the
    # bucket owner here, so the grant itself has to be checked.
    without_policy = {name: value for name, value in bucket.items() if name != policy.ATTRIBUTE}
    if verdict.final or not write.principal.anonymous or not decide(write, without_policy).allowed:
        raise _denied()


def _header_values(headers: Mapping[str, str]) -> dict[str, Sequence[str]]:
    values: dict[str, Sequence[str]] = {f"s3:{name}": (text,) for name, text in headers.items()}
    if KEY_ID in values:
        key_name = name_of(values[KEY_ID][0])
        values[KEY_ID] = (*values[KEY_ID], key_name, f"alias/{key_name}")  # all mean the same key
    return values


def context_of(call: Call, version: bytes | None = None) -> dict[str, Sequence[str]]:
    """What conditions may ask of a request, by their keys in lower case. `version`: which of an object it is about, if it names one."""
    now_us = call.env.wall_us()
    found: dict[str, Sequence[str]] = {}
    found |= authorization.context_of(
        now_us,
        call.peer,
        is_secure=call.site.startswith("https:"),
        tls_version=call.tls_version,
        referer=call.header(b"referer"),
        user_agent=call.header(b"user-agent"),
    )
    found |= _header_values(
        {
            header_text(name): header_text(value)
            for name, value in call.headers.items()
            if name.startswith(_CONDITION_HEADERS)
        }
    )
    if b"x-amz-copy-source" in call.headers:
        source = source_path(header_text(call.headers[b"x-amz-copy-source"]))[0]
        found["s3:x-amz-copy-source"] = (source, "/" + source)  # policies are written either way
    for key in ("prefix", "delimiter", "max-keys"):
        if key in call.query and not call.key:
            found["s3:" + key] = (call.query[key],)
    if version is not None:
        found["s3:versionid"] = (shown(version),)
    elif "versionId" in call.query:
        found["s3:versionid"] = (call.query["versionId"],)
    if (
        b"x-amz-copy-source" not in call.headers
        or call.headers.get(b"x-amz-tagging-directive") == b"REPLACE"
    ):  # else they are not those of the copy
        found |= request_tag_conditions(call.header(b"x-amz-tagging") or "")
    found |= _lock_told(call, now_us)
    if call.identity.account:
        found |= _signature_told(call, now_us)
    found |= call.told
    return found


def _signature_told(call: Call, now_us: int) -> Told:
    """How a request was signed. When is unknown of the older links and forms: conditions on it are then undecided."""
    signed = call.verified.signed
    is_link = b"authorization" not in call.headers
    begun_s = None if is_link and not signed.presigned else parse_time(signed.timestamp)
    age = UNKNOWN if begun_s is None else str(now_us // 1000 - begun_s * 1000)
    return {
        "s3:signatureversion": ("AWS4-HMAC-SHA256" if signed.scope.date else "AWS",),
        "s3:signatureage": (age,),
        "s3:authtype": ("REST-QUERY-STRING" if is_link else "REST-HEADER",),
    }


def _lock_told(call: Call, now_us: int) -> Told:
    """What conditions may ask of the retention and the hold that headers bring; the handler refuses what cannot be read."""
    try:
        return lock.told(lock.of_headers(call.headers, now_us), now_us)
    except S3Error:
        return {}
