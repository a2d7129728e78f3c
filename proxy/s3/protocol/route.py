"""Resolution of a request's bucket, key and operation. Pure.

Both path style and virtual-hosted style are supported. Names are percent-decoded once and are
opaque afterwards.

`OPERATIONS` lists every S3 operation with its selector. Unimplemented operations and unknown query
flags return 501. Otherwise, a configuration document for an unknown subresource could be stored as
an object.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from core import limits
from proxy.s3.protocol.errors import S3Error, not_implemented

SERVICE = "service"
BUCKET = "bucket"
OBJECT = "object"

_BAD_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")


class Target(NamedTuple):
    """The bucket and key of a request, each empty if absent."""

    bucket: str
    key: str

    @property
    def level(self) -> str:
        """The addressed level: service, bucket or object."""
        if self.key:
            return OBJECT
        return BUCKET if self.bucket else SERVICE


class Operation(NamedTuple):
    """The routing entry of an S3 operation.

    `level` is service, bucket or object. `selector` is the query parameter that identifies the
    operation, such as `acl`. `built` is False if the operation is not implemented.
    """

    method: str
    level: str
    # A query parameter name, plus `:` and a header name for copies. May be empty.
    selector: str
    built: bool = True


def _operations() -> dict[str, Operation]:
    table = {
        "ListBuckets": Operation("GET", SERVICE, ""),
        "CreateBucket": Operation("PUT", BUCKET, ""),
        "HeadBucket": Operation("HEAD", BUCKET, ""),
        "DeleteBucket": Operation("DELETE", BUCKET, ""),
        "ListObjects": Operation("GET", BUCKET, ""),
        "ListObjectsV2": Operation("GET", BUCKET, "list-type"),
        "ListObjectVersions": Operation("GET", BUCKET, "versions"),
        "ListMultipartUploads": Operation("GET", BUCKET, "uploads"),
        "DeleteObjects": Operation("POST", BUCKET, "delete"),
        "PostObject": Operation("POST", BUCKET, ""),
        "GetBucketLocation": Operation("GET", BUCKET, "location"),
        "GetBucketVersioning": Operation("GET", BUCKET, "versioning"),
        "PutBucketVersioning": Operation("PUT", BUCKET, "versioning"),
        "GetBucketAcl": Operation("GET", BUCKET, "acl"),
        "PutBucketAcl": Operation("PUT", BUCKET, "acl"),
        "GetBucketTagging": Operation("GET", BUCKET, "tagging"),
        "PutBucketTagging": Operation("PUT", BUCKET, "tagging"),
        "DeleteBucketTagging": Operation("DELETE", BUCKET, "tagging"),
        "GetBucketCors": Operation("GET", BUCKET, "cors"),
        "PutBucketCors": Operation("PUT", BUCKET, "cors"),
        "DeleteBucketCors": Operation("DELETE", BUCKET, "cors"),
        "GetBucketReplication": Operation("GET", BUCKET, "replication"),
        "PutBucketReplication": Operation("PUT", BUCKET, "replication"),
        "DeleteBucketReplication": Operation("DELETE", BUCKET, "replication"),
        "GetBucketWebsite": Operation("GET", BUCKET, "website"),
        "PutBucketWebsite": Operation("PUT", BUCKET, "website"),
        "DeleteBucketWebsite": Operation("DELETE", BUCKET, "website"),
        "GetBucketLifecycleConfiguration": Operation("GET", BUCKET, "lifecycle"),
        "PutBucketLifecycleConfiguration": Operation("PUT", BUCKET, "lifecycle"),
        "DeleteBucketLifecycle": Operation("DELETE", BUCKET, "lifecycle"),
        "GetBucketEncryption": Operation("GET", BUCKET, "encryption"),
        "PutBucketEncryption": Operation("PUT", BUCKET, "encryption"),
        "DeleteBucketEncryption": Operation("DELETE", BUCKET, "encryption"),
        "GetBucketPolicy": Operation("GET", BUCKET, "policy"),
        "PutBucketPolicy": Operation("PUT", BUCKET, "policy"),
        "DeleteBucketPolicy": Operation("DELETE", BUCKET, "policy"),
        "GetBucketOwnershipControls": Operation("GET", BUCKET, "ownershipControls"),
        "PutBucketOwnershipControls": Operation("PUT", BUCKET, "ownershipControls"),
        "DeleteBucketOwnershipControls": Operation("DELETE", BUCKET, "ownershipControls"),
        "GetPublicAccessBlock": Operation("GET", BUCKET, "publicAccessBlock"),
        "PutPublicAccessBlock": Operation("PUT", BUCKET, "publicAccessBlock"),
        "DeletePublicAccessBlock": Operation("DELETE", BUCKET, "publicAccessBlock"),
        "GetBucketPolicyStatus": Operation("GET", BUCKET, "policyStatus"),
        "GetBucketAccelerateConfiguration": Operation("GET", BUCKET, "accelerate"),
        "GetBucketLogging": Operation("GET", BUCKET, "logging"),
        "PutBucketLogging": Operation("PUT", BUCKET, "logging"),
        "GetBucketNotificationConfiguration": Operation("GET", BUCKET, "notification"),
        "PutBucketNotificationConfiguration": Operation("PUT", BUCKET, "notification"),
        "GetBucketRequestPayment": Operation("GET", BUCKET, "requestPayment"),
        "PutBucketRequestPayment": Operation("PUT", BUCKET, "requestPayment"),
        "GetObjectLockConfiguration": Operation("GET", BUCKET, "object-lock"),
        "PutObjectLockConfiguration": Operation("PUT", BUCKET, "object-lock"),
        "GetObject": Operation("GET", OBJECT, ""),
        "HeadObject": Operation("HEAD", OBJECT, ""),
        "PutObject": Operation("PUT", OBJECT, ""),
        "DeleteObject": Operation("DELETE", OBJECT, ""),
        "CopyObject": Operation("PUT", OBJECT, ":x-amz-copy-source"),
        "GetObjectAcl": Operation("GET", OBJECT, "acl"),
        "PutObjectAcl": Operation("PUT", OBJECT, "acl"),
        "GetObjectTagging": Operation("GET", OBJECT, "tagging"),
        "PutObjectTagging": Operation("PUT", OBJECT, "tagging"),
        "DeleteObjectTagging": Operation("DELETE", OBJECT, "tagging"),
        "GetObjectAttributes": Operation("GET", OBJECT, "attributes"),
        "GetObjectRetention": Operation("GET", OBJECT, "retention"),
        "UpdateObjectEncryption": Operation("PUT", OBJECT, "encryption"),
        "PutObjectRetention": Operation("PUT", OBJECT, "retention"),
        "GetObjectLegalHold": Operation("GET", OBJECT, "legal-hold"),
        "PutObjectLegalHold": Operation("PUT", OBJECT, "legal-hold"),
        "CreateMultipartUpload": Operation("POST", OBJECT, "uploads"),
        "UploadPart": Operation("PUT", OBJECT, "uploadId"),
        "UploadPartCopy": Operation("PUT", OBJECT, "uploadId:x-amz-copy-source"),
        "ListParts": Operation("GET", OBJECT, "uploadId"),
        "CompleteMultipartUpload": Operation("POST", OBJECT, "uploadId"),
        "AbortMultipartUpload": Operation("DELETE", OBJECT, "uploadId"),
    }
    for name, (method, level, selector) in UNIMPLEMENTED.items():
        table[name] = Operation(method, level, selector, built=False)
    return table


UNIMPLEMENTED = {
    "CreateBucketMetadataConfiguration": ("POST", BUCKET, "metadataConfiguration"),
    "CreateBucketMetadataTableConfiguration": ("POST", BUCKET, "metadataTable"),
    "CreateSession": ("GET", BUCKET, "session"),
    "DeleteBucketAnalyticsConfiguration": ("DELETE", BUCKET, "analytics"),
    "DeleteBucketIntelligentTieringConfiguration": ("DELETE", BUCKET, "intelligent-tiering"),
    "DeleteBucketInventoryConfiguration": ("DELETE", BUCKET, "inventory"),
    "DeleteBucketMetadataConfiguration": ("DELETE", BUCKET, "metadataConfiguration"),
    "DeleteBucketMetadataTableConfiguration": ("DELETE", BUCKET, "metadataTable"),
    "DeleteBucketMetricsConfiguration": ("DELETE", BUCKET, "metrics"),
    "DeleteObjectAnnotation": ("DELETE", OBJECT, "annotation"),
    "GetBucketAbac": ("GET", BUCKET, "abac"),
    "GetBucketAnalyticsConfiguration": ("GET", BUCKET, "analytics"),
    "GetBucketIntelligentTieringConfiguration": ("GET", BUCKET, "intelligent-tiering"),
    "GetBucketInventoryConfiguration": ("GET", BUCKET, "inventory"),
    "GetBucketMetadataConfiguration": ("GET", BUCKET, "metadataConfiguration"),
    "GetBucketMetadataTableConfiguration": ("GET", BUCKET, "metadataTable"),
    "GetBucketMetricsConfiguration": ("GET", BUCKET, "metrics"),
    "GetObjectAnnotation": ("GET", OBJECT, "annotation"),
    "GetObjectTorrent": ("GET", OBJECT, "torrent"),
    "PutBucketAbac": ("PUT", BUCKET, "abac"),
    "PutBucketAccelerateConfiguration": ("PUT", BUCKET, "accelerate"),
    "PutBucketAnalyticsConfiguration": ("PUT", BUCKET, "analytics"),
    "PutBucketIntelligentTieringConfiguration": ("PUT", BUCKET, "intelligent-tiering"),
    "PutBucketInventoryConfiguration": ("PUT", BUCKET, "inventory"),
    "PutBucketMetricsConfiguration": ("PUT", BUCKET, "metrics"),
    "PutObjectAnnotation": ("PUT", OBJECT, "annotation"),
    "RenameObject": ("PUT", OBJECT, "renameObject"),
    "RestoreObject": ("POST", OBJECT, "restore"),
    "SelectObjectContent": ("POST", OBJECT, "select"),
    "UpdateBucketMetadataAnnotationTableConfiguration": (
        "PUT",
        BUCKET,
        "metadataAnnotationTable",
    ),
    "UpdateBucketMetadataInventoryTableConfiguration": ("PUT", BUCKET, "metadataInventoryTable"),
    "UpdateBucketMetadataJournalTableConfiguration": ("PUT", BUCKET, "metadataJournalTable"),
}

OPERATIONS = _operations()
_BY_SELECTOR = {
    (operation.method, operation.level, operation.selector): name
    for name, operation in OPERATIONS.items()
}
_SELECTORS = frozenset(
    operation.selector.partition(":")[0]
    for operation in OPERATIONS.values()
    if operation.selector.partition(":")[0]
)
# Query parameters that do not select an operation.
_PARAMETERS = frozenset(
    {
        "continuation-token", "delimiter", "encoding-type", "fetch-owner", "key-marker", "marker",
        "max-buckets", "bucket-region", "max-keys", "max-parts", "max-uploads", "partNumber",
        "part-number-marker", "prefix", "select-type", "start-after", "upload-id-marker",
        "version-id-marker", "versionId", "id", "x-id", "bypass-governance-retention",
        "response-cache-control", "response-content-disposition", "response-content-encoding",
        "response-content-language", "response-content-type", "response-expires",
    }
)  # fmt: skip


def target_of(path: str, host: str, domains: Sequence[str]) -> Target:
    """Return the bucket and key for a raw path and a host without its port.

    `domains` lists the domains for virtual-hosted style, and any other host means path style.

    Raises:
        S3Error: InvalidURI for a malformed or undecodable path, or KeyTooLongError.
    """
    bucket = bucket_of_host(host, domains)
    rest = path[1:]
    if not bucket:
        bucket, _, rest = rest.partition("/")
        bucket = percent_decode(bucket)
    key = percent_decode(rest)
    if len(key) > limits.OBJECT_NAME_BYTES_MAX // 4:
        check_key(key)
    if not bucket and key:
        raise S3Error("InvalidBucketName", fields=(("BucketName", ""),))
    return Target(bucket, key)


def is_selector(name: str) -> bool:
    """Return True if a query parameter name selects an operation."""
    return name in _SELECTORS


def check_key(key: str) -> None:
    """Raise KeyTooLongError if a key exceeds 1024 bytes of UTF-8."""
    size = len(key.encode())
    if size > limits.OBJECT_NAME_BYTES_MAX:
        raise S3Error(
            "KeyTooLongError",
            fields=(
                ("Size", str(size)),
                ("MaxSizeAllowed", str(limits.OBJECT_NAME_BYTES_MAX)),
            ),
        )


def bucket_of_host(host: str, domains: Sequence[str]) -> str:
    """Return the bucket in front of the longest matching domain, or "" if none."""
    best = ""
    length = 0
    for domain in domains:
        if host == domain:
            return ""
        if len(domain) > length and host.endswith("." + domain):
            best = host[: -len(domain) - 1]
            length = len(domain)
    return best


def percent_decode(text: str) -> str:
    """Percent-decode part of a path. Raise InvalidURI for a bad escape, invalid UTF-8 or NUL."""
    if "%" not in text:
        return text
    if _BAD_PERCENT.search(text):
        raise S3Error("InvalidURI")
    try:
        result = unquote_to_bytes(text).decode()
    except UnicodeDecodeError:
        raise S3Error("InvalidURI") from None
    if "\0" in result:
        raise S3Error("InvalidURI")
    return result


def source_path(header: str) -> tuple[str, str | None]:
    """Split an x-amz-copy-source header into `bucket/key` and the version ID.

    The path is empty if it is not valid UTF-8.
    """
    path, mark, version = header.partition("?versionId=")
    try:
        # Here "+" means a space, as in a query and unlike a path.
        text = unquote_to_bytes(path.replace("+", " ")).decode()
    except (UnicodeError, ValueError):
        text = ""
    return text.removeprefix("/"), version if mark else None


def query_pairs(query: str) -> list[tuple[str, str]]:
    """Decode a raw query into ordered (name, value) pairs.

    Invalid UTF-8 bytes become surrogate escapes.
    """
    if not query:
        return []
    pairs = []
    for part in query.split("&"):
        if part:
            name, _, value = part.partition("=")
            pairs.append((_query_text(name), _query_text(value)))
    return pairs


def _query_text(text: str) -> str:
    if "+" in text:
        text = text.replace("+", " ")
    if "%" not in text:
        return text
    return unquote_to_bytes(text).decode("utf-8", "surrogateescape")


def parameters(pairs: Sequence[tuple[str, str]]) -> dict[str, str]:
    """Return the query as a dictionary, keeping the first of repeated names.

    Raise InvalidURI for a value with invalid UTF-8 or NUL.
    """
    result: dict[str, str] = {}
    for name, value in pairs:
        if not is_text(value) or "\0" in value:
            raise S3Error("InvalidURI")
        result.setdefault(name, value)
    return result


def is_text(value: str) -> bool:
    """Return True if a decoded string has no surrogate escapes for invalid UTF-8."""
    return value.isascii() or not any("\ud800" <= character <= "\udfff" for character in value)


def operation_of(
    method: str, level: str, query: Mapping[str, str], headers: Mapping[bytes, bytes]
) -> str:
    """Return the name of a request's operation.

    Raises:
        S3Error: NotImplemented, MethodNotAllowed or InvalidArgument.
    """
    selector = _selector(query, method) if query else ""
    if method == "PUT" and level == OBJECT and b"x-amz-copy-source" in headers:
        if selector not in {"", "uploadId"}:
            raise not_implemented("x-amz-copy-source")
        selector += ":x-amz-copy-source"
    name = _BY_SELECTOR.get((method, level, selector))
    if name is None:
        if selector in {"uploadId", "uploads"} or not selector:
            raise S3Error(
                "MethodNotAllowed", fields=(("Method", method), ("ResourceType", level.upper()))
            )
        raise not_implemented(selector)
    if not OPERATIONS[name].built:
        raise not_implemented(selector)
    return name


def _selector(query: Mapping[str, str], method: str) -> str:
    """Return the single query parameter that selects an operation, or ""."""
    selectors = []
    for name, value in query.items():
        if name in _SELECTORS:
            selectors.append(name)
        elif not value and name not in _PARAMETERS and not name.lower().startswith("x-amz-"):
            raise not_implemented(name)
    if "list-type" in selectors and (method != "GET" or query["list-type"] != "2"):
        if method == "GET" and len(selectors) == 1:
            raise S3Error("InvalidArgument", "Invalid List Type specified in the request.")
        selectors.remove("list-type")
    if len(selectors) > 1:
        selectors = [name for name in selectors if name != "select-type"]
    if len(selectors) > 1:
        raise S3Error(
            "InvalidArgument",
            "Conflicting query string parameters: " + ", ".join(sorted(selectors)),
        )
    if not selectors and "partNumber" in query and method == "PUT":
        raise S3Error(
            "InvalidArgument", "This operation does not accept partNumber without uploadId."
        )
    return selectors[0] if selectors else ""
