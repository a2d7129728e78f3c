"""S3 bucket operations: create, list, head, delete and configuration.

A bucket is the container of the same name. Creation enforces S3's naming rules, but other
operations also accept names that only Swift allows. An unset configuration returns S3's documented
"not configured" response, and deleting it succeeds.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping

from core.aws.principal import canonical_id
from core.errors import Conflict, NotFound
from core.http.server import Response
from proxy.access import acl, ownership
from proxy.s3 import lifecycle, lifecycle_xml
from proxy.s3.authorization import require_addressed
from proxy.s3.call import XML_TYPE, Call, xml_date, xml_response
from proxy.s3.operations import access, expiration
from proxy.s3.protocol import tagging
from proxy.s3.protocol.continuation_token import decode_token, encode_token
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.xml import document, element, optional
from store import object_lock
from store.history.versions import ATTRIBUTE, ENABLED
from store.record import ContainerRecord, ListQuery

BUCKETS_MAX = 10_000
_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]\Z")
_RESERVED_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")
DEFAULT_REGION = "us-east-1"
_REGION = re.compile(r"[a-z]{2}(-[a-z]+)+-\d\Z|EU\Z")

# Optional settings of a new bucket, and the action that each requires.
INITIAL_SETTING_ACTIONS = {
    acl.ATTRIBUTE: "s3:PutBucketAcl",
    ownership.ATTRIBUTE: "s3:PutBucketOwnershipControls",
    tagging.ATTRIBUTE: "s3:PutBucketTagging",
    object_lock.BUCKET: "s3:PutBucketObjectLockConfiguration",
    ATTRIBUTE: "s3:PutBucketVersioning",
}

# Empty or nearly empty documents that represent a default configuration.
DEFAULT_DOCUMENTS = {
    "GetBucketAccelerateConfiguration": document("AccelerateConfiguration"),
    "GetBucketLogging": document("BucketLoggingStatus"),
    "GetBucketRequestPayment": document(
        "RequestPaymentConfiguration", element("Payer", "BucketOwner")
    ),
}
# Operations that accept only the default value, with the root element of their document.
DEFAULT_ONLY_OPERATIONS = {
    "PutBucketLogging": "BucketLoggingStatus",
    "PutBucketRequestPayment": "RequestPaymentConfiguration",
}


def check_name(name: str) -> None:
    """Raise InvalidBucketName unless a name follows S3's rules for new buckets."""
    is_valid = (
        _NAME.match(name) is not None
        # Each label must be a valid DNS label.
        and not any(pair in name for pair in ("..", ".-", "-."))
        and not name.startswith(_RESERVED_PREFIXES)
        and not name.endswith(_RESERVED_SUFFIXES)
        and not _is_address(name)
    )
    if not is_valid:
        raise S3Error("InvalidBucketName", fields=(("BucketName", name),))


def _is_address(name: str) -> bool:
    try:
        ipaddress.IPv4Address(name)
    except ValueError:
        return False
    return True


async def list_buckets(call: Call) -> Response:
    """Handle ListBuckets. A key that is scoped to chosen buckets lists only those buckets."""
    query = call.query
    prefix = query.get("prefix", "")
    limit = _limit(query.get("max-buckets"))
    token = query.get("continuation-token")
    marker = "" if token is None else decode_token(token)
    region = query.get("bucket-region", call.region)
    records, truncated = await _list_records(
        call, ListQuery(prefix=prefix, marker=marker, limit=limit)
    )
    rows = [_render_bucket(call, name, record) for name, record in records.items()]
    if region != call.region:
        rows = []
    more = ""
    if truncated and records:
        more = element("ContinuationToken", encode_token(list(records)[-1]))
    owner = element("ID", canonical_id(call.account)) + optional("DisplayName", call.identity.user)
    return xml_response(
        document(
            "ListAllMyBucketsResult",
            f"<Owner>{owner}</Owner><Buckets>{''.join(rows)}</Buckets>",
            optional("Prefix", prefix),
            more,
        )
    )


async def _list_records(call: Call, query: ListQuery) -> tuple[Mapping[str, ContainerRecord], bool]:
    """Return a page of the caller's buckets, and whether more buckets follow."""
    if call.identity.key_buckets is None:
        return await call.store.list_container_records(call.account, query)
    records: dict[str, ContainerRecord] = {}
    for name in call.identity.key_buckets:
        if name <= query.marker or not name.startswith(query.prefix):
            continue
        try:
            record = await call.store.get_container(call.account, name)
        except NotFound:
            continue
        if len(records) == query.limit:
            return records, True
        records[name] = record
    return records, False


def _render_bucket(call: Call, name: str, record: ContainerRecord) -> str:
    created = xml_date(record.created_us)
    fields = element("Name", name) + element("CreationDate", created)
    return f"<Bucket>{fields}{element('BucketRegion', call.region)}</Bucket>"


def _limit(text: str | None) -> int:
    if text is None:
        return BUCKETS_MAX
    if text.isascii() and text.isdigit() and len(text) < 10 and 1 <= int(text) <= BUCKETS_MAX:
        return int(text)
    raise invalid_argument(
        "max-buckets", text, f"Argument max-buckets must be an integer between 1 and {BUCKETS_MAX}."
    )


async def create_bucket(call: Call) -> Response:
    """Handle CreateBucket. As in S3, recreating an owned bucket succeeds in us-east-1."""
    has_policies = call.identity.iam.policies is not None
    if not call.identity.operator and not has_policies:
        raise S3Error("AccessDenied")
    check_name(call.bucket)
    access_attributes = access.new_bucket_attributes(call.headers, call.account)
    change: dict[str, str | None] = {}
    storage_policy = None
    if call.body.length != 0:
        change, storage_policy = await _parse_configuration(call)
    is_locking = call.headers.get(b"x-amz-bucket-object-lock-enabled", b"").lower() == b"true"
    if is_locking:
        change |= {
            object_lock.BUCKET: object_lock.bucket_attribute(object_lock.BucketLock()),
            ATTRIBUTE: ENABLED,
        }
    if has_policies:
        await _check_may_create(call, {**change, **access_attributes})
    created = await _create(call, {**change, **access_attributes}, storage_policy)
    if not await call.directory.claim(call.bucket, call.account) and created:
        await call.store.delete_container(call.account, call.bucket)
        raise S3Error("BucketAlreadyExists", fields=(("BucketName", call.bucket),))
    if not created and call.region != DEFAULT_REGION:
        raise S3Error("BucketAlreadyOwnedByYou", fields=(("BucketName", call.bucket),))
    arn = ("x-amz-bucket-arn", f"arn:aws:s3:::{call.bucket}")
    return Response(200, [("Location", f"/{call.bucket}"), arn])


async def _check_may_create(call: Call, settings: Mapping[str, str | None]) -> None:
    """Raise AccessDenied unless an IAM user or role may create this bucket.

    Each initial setting needs an additional permission.
    """
    required_actions = [
        "s3:CreateBucket",
        *(INITIAL_SETTING_ACTIONS[name] for name in INITIAL_SETTING_ACTIONS if name in settings),
    ]
    for action in required_actions:
        await require_addressed(call, action)


async def _create(call: Call, change: dict[str, str | None], storage_policy: str | None) -> bool:
    """Create the container and return True if it is new. An existing one is unchanged."""
    try:
        return await call.store.create_container(
            call.account,
            call.bucket,
            policy=storage_policy,
            change=change,
            only_new=bool(change or storage_policy),
        )
    except Conflict as error:
        if error.code != "ContainerExists":
            raise
        # These settings cannot be applied to an existing bucket.
        if object_lock.BUCKET in change or storage_policy:
            fields = (("BucketName", call.bucket),)
            raise S3Error("BucketAlreadyOwnedByYou", fields=fields) from None
        return False


async def _parse_configuration(call: Call) -> tuple[dict[str, str | None], str | None]:
    """Return the attributes and the storage policy from the CreateBucket body, which may be empty.

    As in Ceph, a location constraint of the form `[REGION]:NAME` selects the placement.
    """
    try:
        node = await call.read_document("CreateBucketConfiguration")
    except S3Error as error:
        if error.code == "MissingRequestBodyError":
            return {}, None
        raise
    constraint = (node.value("LocationConstraint") or "").strip()
    region, colon, policy_name = constraint.partition(":")
    storage_policy = _storage_policy(call, policy_name, constraint) if colon else None
    if region and region != call.region:
        fields = (("LocationConstraint", region),)
        if not _REGION.match(region):
            raise S3Error("InvalidLocationConstraint", fields=fields)
        text = (
            f"The {region} location constraint is incompatible for the region specific "
            "endpoint this request was sent to."
        )
        raise S3Error("IllegalLocationConstraintException", text, fields=fields)
    if region:
        call.condition_values = {"s3:locationconstraint": (region,)}
    if node.one("Location") is not None or node.one("Bucket") is not None:
        raise S3Error("NotImplemented", "Directory buckets are not supported.")
    tags = node.one("Tags")
    if tags is None:
        return {}, storage_policy
    pairs = [(tag.value("Key") or "", tag.value("Value") or "") for tag in tags.all("Tag")]
    encoded_tags = tagging.encode(tagging.validate(pairs, tagging.BUCKET_TAGS_MAX))
    return {tagging.ATTRIBUTE: encoded_tags} if encoded_tags else {}, storage_policy


def _storage_policy(call: Call, name: str, constraint: str) -> str:
    """Return the storage policy with this name or alias, or raise InvalidLocationConstraint."""
    for policy in call.store.policies:
        if name.lower() in map(str.lower, (policy.name, *policy.aliases)):
            return policy.name
    names = ", ".join(policy.name for policy in call.store.policies)
    raise S3Error(
        "InvalidLocationConstraint",
        f"The location constraint names an unknown storage policy. Valid policies: {names}.",
        fields=(("LocationConstraint", constraint),),
    )


async def head_bucket(call: Call) -> Response:
    """Handle HeadBucket."""
    await call.store.get_container(call.account, call.bucket)
    return Response(200, [("x-amz-bucket-region", call.region), XML_TYPE])


async def delete_bucket(call: Call) -> Response:
    """Handle DeleteBucket. Noncurrent versions and delete markers also prevent it."""
    try:
        await call.directory.delete(call.bucket, call.account)
    except Conflict as error:
        if error.code != "ContainerNotEmpty" or ATTRIBUTE not in call.bucket_attributes:
            raise
        message = (
            "The bucket you tried to delete is not empty. You must delete all versions in the "
            "bucket."
        )
        raise S3Error("BucketNotEmpty", message) from None
    return Response(204)


async def get_bucket_location(call: Call) -> Response:
    """Handle GetBucketLocation. The region us-east-1 is returned as an empty value."""
    await call.store.get_container(call.account, call.bucket)
    region = "" if call.region == DEFAULT_REGION else call.region
    return xml_response(document("LocationConstraint", region))


async def get_bucket_tagging(call: Call) -> Response:
    """Handle GetBucketTagging. A bucket without tags returns NoSuchTagSet."""
    record = await call.store.get_container(call.account, call.bucket)
    encoded_tags = record.attributes.get(tagging.ATTRIBUTE)
    if not encoded_tags:
        raise S3Error("NoSuchTagSet", fields=(("BucketName", call.bucket),))
    return xml_response(tagging.render(encoded_tags))


async def put_bucket_tagging(call: Call) -> Response:
    """Handle PutBucketTagging."""
    encoded_tags = tagging.parse_document(
        await call.read_document("Tagging"), tagging.BUCKET_TAGS_MAX
    )
    await call.store.update_container(
        call.account, call.bucket, {tagging.ATTRIBUTE: encoded_tags or None}
    )
    return Response(204)


async def delete_bucket_tagging(call: Call) -> Response:
    """Handle DeleteBucketTagging."""
    await call.store.update_container(call.account, call.bucket, {tagging.ATTRIBUTE: None})
    return Response(204)


async def get_bucket_lifecycle(call: Call) -> Response:
    """Handle GetBucketLifecycleConfiguration."""
    record = await call.store.get_container(call.account, call.bucket)
    rules = lifecycle.rules_of(record.attributes)
    if not rules:
        raise S3Error("NoSuchLifecycleConfiguration", fields=(("BucketName", call.bucket),))
    minimum = record.attributes.get(lifecycle.MINIMUM_ATTRIBUTE, lifecycle.MINIMUM)
    return xml_response(lifecycle_xml.render(rules), [(lifecycle.MINIMUM_HEADER, minimum)])


async def put_bucket_lifecycle(call: Call) -> Response:
    """Handle PutBucketLifecycleConfiguration, which replaces all rules."""
    await call.store.get_container(call.account, call.bucket)
    new_ids = iter(lambda: call.env.random_bytes(16).hex(), "")
    rules = lifecycle_xml.parse_document(
        await call.read_document("LifecycleConfiguration"), new_ids
    )
    minimum = lifecycle.minimum_of_header(call.header(lifecycle.MINIMUM_HEADER.encode()))
    change = {
        lifecycle.ATTRIBUTE: lifecycle.encode_rules(rules),
        lifecycle.MINIMUM_ATTRIBUTE: minimum,
    }
    await expiration.register_bucket(call.env, call.store, call.account, call.bucket)
    await call.store.update_container(call.account, call.bucket, change)
    # Register again, because a pass with the old rules may have started or finished meanwhile.
    await expiration.register_bucket(call.env, call.store, call.account, call.bucket)
    return Response(200, [(lifecycle.MINIMUM_HEADER, minimum or lifecycle.MINIMUM)])


async def delete_bucket_lifecycle(call: Call) -> Response:
    """Handle DeleteBucketLifecycle."""
    change = {lifecycle.ATTRIBUTE: None, lifecycle.MINIMUM_ATTRIBUTE: None}
    await call.store.update_container(call.account, call.bucket, change)
    return Response(204)


async def get_default(call: Call, operation: str) -> Response:
    """Return the fixed default XML for a bucket configuration that cannot be changed."""
    await call.store.get_container(call.account, call.bucket)
    return xml_response(DEFAULT_DOCUMENTS[operation])


async def accept_default(call: Call, operation: str) -> Response:
    """Accept a configuration that equals the default, and reject any other.

    Clients send the default to turn a feature off. Other values raise NotImplemented.
    """
    root = DEFAULT_ONLY_OPERATIONS[operation]
    node = await call.read_document(root)
    await call.store.get_container(call.account, call.bucket)
    if root == "RequestPaymentConfiguration":
        payer = node.value("Payer")
        if payer not in {"BucketOwner", "Requester"} or len(node.children) > 1:
            raise S3Error("MalformedXML")
        if payer == "Requester":
            raise not_implemented("Payer")
    elif node.children:
        raise not_implemented(node.children[0].name)
    return Response(200)
