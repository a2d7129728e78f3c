"""S3 server-side encryption: headers and bucket configuration.

The methods are SSE-S3 (`AES256`), SSE-KMS (`aws:kms`) and SSE-C (a key in each request). This
module validates requests and returns the documented errors, and `proxy.encryption` encrypts the
bodies. Amazon accepts customer keys only over HTTPS. HTTP is accepted here, because TLS may
terminate at a reverse proxy.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import json
from collections.abc import Mapping

from core.errors import PreconditionFailed
from core.http.server import Response, header_text
from proxy.encryption import bucket_default
from proxy.encryption.bucket_default import BucketEncryption
from proxy.encryption.envelope import AES256, CUSTOMER, KMS, Method, envelope_of, kms_key_name
from proxy.encryption.key_wrapper import key_required
from proxy.encryption.store import EncryptedStore
from proxy.encryption.view import SseParameters
from proxy.s3.authorization import reauthorize
from proxy.s3.call import Call, xml_response
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.xml import Node, document, element, optional
from proxy.s3.versioning import version_of
from store import object_lock
from store.contract import Store
from store.record import ObjectRecord, StoredObject

SSE = "x-amz-server-side-encryption"
_KEY_ID = f"{SSE}-aws-kms-key-id"
_BUCKET_KEY = f"{SSE}-bucket-key-enabled"
_CONTEXT = f"{SSE}-context"
_CUSTOMER = f"{SSE}-customer-"
_SOURCE = "x-amz-copy-source-server-side-encryption-customer-"
_FIELDS = ("algorithm", "key", "key-md5")
_METHOD_HEADERS = (SSE, _KEY_ID, _BUCKET_KEY, _CONTEXT)
HEADERS = frozenset(
    name.encode()
    for name in (
        *_METHOD_HEADERS,
        *(start + end for start in (_CUSTOMER, _SOURCE) for end in _FIELDS),
    )
)
WRITES = frozenset({"PutObject", "CopyObject", "CreateMultipartUpload", "PostObject"})
KEY_OPERATIONS = WRITES | {
    "GetObject", "HeadObject", "GetObjectAttributes", "UploadPart", "UploadPartCopy",
}  # fmt: skip
READS = frozenset({"GetObject", "HeadObject", "GetObjectAttributes"})
DSSE = "aws:kms:dsse"
CONTEXT_BYTES_MAX = 8192
KEY_BYTES = 32
TRIES_MAX = 5
_UNSUPPORTED_SOURCE = "Only source objects encrypted with SSE-S3 or SSE-KMS are supported."
BLOCK_NONE = "NONE"


def s3_view(store: Store) -> Store:
    """Return the store as the S3 API uses it.

    With an encrypting store, an object's ETag is then its MD5 only in the cases where S3 documents
    that. Any other store is returned unchanged.
    """
    return store.with_opaque_tags() if isinstance(store, EncryptedStore) else store


def store_for_request(store: Store, operation: str, headers: Mapping[bytes, bytes]) -> Store:
    """Return a view of the store that uses the request's encryption method and customer keys.

    Return `store` itself if the request has no encryption headers or the operation uses none. Raise
    S3Error if the headers are invalid.
    """
    if HEADERS.isdisjoint(headers) or operation not in KEY_OPERATIONS:
        return store
    if not isinstance(store, EncryptedStore):
        raise not_implemented(SSE)
    method = _parse_method(headers)
    if method is not None and operation not in WRITES:
        raise invalid_argument(
            SSE, method.kind, f"{SSE} header is not supported for this operation."
        )
    key = _customer_key(headers, _CUSTOMER, needs_md5=operation not in READS)
    source_key = _customer_key(headers, _SOURCE, needs_md5=True)
    if key and method is not None:
        raise S3Error(
            "InvalidArgument",
            "Server Side Encryption with Customer provided key is incompatible with the "
            "encryption method specified",
        )
    if key:
        method = Method(CUSTOMER, customer_key=key)
    return store.for_request(
        SseParameters(method, source_key if b"x-amz-copy-source" in headers else key)
    )


def _text(headers: Mapping[bytes, bytes], name: str) -> str | None:
    value = headers.get(name.encode())
    return None if value is None else header_text(value)


def _parse_method(headers: Mapping[bytes, bytes]) -> Method | None:
    """Parse the SSE-S3 or SSE-KMS headers.

    Raise InvalidArgument or NotImplemented if they are invalid or unsupported.
    """
    kind = _text(headers, SSE)
    key_id, context = _text(headers, _KEY_ID), _text(headers, _CONTEXT)
    bucket_key = (_text(headers, _BUCKET_KEY) or "").lower()
    if bucket_key not in {"", "true", "false"}:
        raise invalid_argument(_BUCKET_KEY, bucket_key, "The value must be true or false.")
    if kind == DSSE:
        raise not_implemented(SSE)
    if kind is None and key_id is None and context is None:
        return None
    if kind not in {AES256, KMS}:
        raise invalid_argument(SSE, kind or "", "The encryption method specified is not supported")
    if kind == AES256:
        if key_id is not None or context is not None:
            raise invalid_argument(
                SSE,
                kind,
                f"Server Side Encryption with AWS KMS managed key requires HTTP header {SSE} "
                f": {KMS}",
            )
        return Method(AES256)
    return Method(
        KMS, kms_key_name(key_id or ""), _validate_context(context or ""), bucket_key == "true"
    )


def _validate_context(text: str) -> str:
    """Validate a KMS encryption context, a base64-encoded JSON object of strings.

    Raise InvalidArgument if it is invalid.
    """
    if not text:
        return ""
    try:
        pairs = json.loads(base64.b64decode(text, validate=True))
    except (binascii.Error, ValueError, RecursionError):
        pairs = None
    if (
        len(text) > CONTEXT_BYTES_MAX
        or not isinstance(pairs, dict)
        or not all(isinstance(value, str) for value in pairs.values())
    ):
        raise invalid_argument(
            _CONTEXT,
            text[:64],
            "The header must be a base64-encoded JSON object with string values.",
        )
    return text


def _customer_key(headers: Mapping[bytes, bytes], prefix: str, *, needs_md5: bool) -> bytes:
    """Return the 32-byte customer key from the headers, or empty bytes if absent.

    Raises:
        S3Error: InvalidArgument or InvalidEncryptionAlgorithmError.
    """
    algorithm, key, md5 = (_text(headers, prefix + field) for field in _FIELDS)
    if algorithm is None and key is None and md5 is None:
        return b""
    if algorithm is None:
        raise _customer_key_error(prefix + "algorithm", "provide a valid encryption algorithm.")
    if algorithm != AES256:
        raise S3Error("InvalidEncryptionAlgorithmError")
    if not key:
        raise _customer_key_error(prefix + "key", "provide an appropriate secret key.")
    if md5 is None and needs_md5:
        raise _customer_key_error(
            prefix + "key-MD5", "provide the client calculated MD5 of the secret key."
        )
    try:
        secret = base64.b64decode(key, validate=True)
    except (binascii.Error, ValueError):
        secret = b""
    if len(secret) != KEY_BYTES:
        raise invalid_argument(
            prefix + "key", "", "The secret key was invalid for the specified algorithm."
        )
    if md5 is not None and not hmac.compare_digest(md5.encode(), key_md5(secret).encode()):
        raise invalid_argument(
            prefix + "key-MD5",
            md5,
            "The calculated MD5 hash of the key did not match the hash that was provided.",
        )
    return secret


def _customer_key_error(name: str, requirement: str) -> S3Error:
    message = (
        "Requests specifying Server Side Encryption with Customer provided keys must " + requirement
    )
    return invalid_argument(name, "", message)


def key_md5(key: bytes) -> str:
    """Return the base64 MD5 that identifies a customer key in headers."""
    return base64.b64encode(hashlib.md5(key, usedforsecurity=False).digest()).decode()


def is_requested(call: Call) -> bool:
    """Return True if the request specifies an encryption method."""
    return isinstance(call.store, EncryptedStore) and call.store.sse_parameters.method is not None


# -- Objects --------------------------------------------------------------------------------------


async def check_source(call: Call, source: StoredObject) -> None:
    """Check that a request has the object's customer key, or none if it needs none.

    A missing or superfluous key causes InvalidRequest, and a wrong key causes AccessDenied.
    """
    envelope = envelope_of(source.record.attributes)
    store = call.store
    key = store.sse_parameters.read_key if isinstance(store, EncryptedStore) else b""
    if envelope is None or envelope.kind != CUSTOMER:
        if key:
            raise S3Error(
                "InvalidRequest", "The encryption parameters are not applicable to this object."
            )
        return
    if not key or not isinstance(store, EncryptedStore):
        raise key_required()
    await store.check_key(source)


async def enter_upload(call: Call, upload: StoredObject, number: int) -> None:
    """Replace `call.store` with a view that encrypts data as part `number` of `upload`.

    A store without encryption is left unchanged. Raise InvalidRequest unless the request has the
    same customer key as the request that created the upload, or neither has one.
    """
    store = call.store
    envelope = envelope_of(upload.record.attributes)
    has_key = isinstance(store, EncryptedStore) and store.sse_parameters.method is not None
    if envelope is not None and envelope.kind == CUSTOMER and not has_key:
        raise S3Error(
            "InvalidRequest",
            "The multipart upload initiate requested encryption. Subsequent part requests "
            "must include the appropriate encryption parameters.",
        )
    if has_key and (envelope is None or envelope.kind != CUSTOMER):
        raise S3Error(
            "InvalidRequest",
            "The multipart upload initiate did not request encryption. Please resend the "
            "request without sending encryption parameters.",
        )
    if not isinstance(store, EncryptedStore):
        return
    if has_key and not await store.has_key_of(upload):
        raise S3Error(
            "InvalidRequest",
            "The provided encryption parameters did not match the ones used originally.",
        )
    call.store = store.for_part(upload, number)


def response_headers(store: Store, record: ObjectRecord) -> list[tuple[str, str]]:
    """Return an object's encryption response headers. `store` is the request's view."""
    envelope = envelope_of(record.attributes)
    if envelope is None:
        return []
    parameters = store.sse_parameters if isinstance(store, EncryptedStore) else SseParameters()
    if envelope.kind == CUSTOMER:
        key = parameters.read_key if parameters.method is None else parameters.method.customer_key
        headers = [(_CUSTOMER + "algorithm", AES256)]
        return [*headers, (_CUSTOMER + "key-MD5", key_md5(key))] if key else headers
    headers = [(SSE, envelope.kind)]
    if envelope.kind == KMS:
        headers.append((_KEY_ID, envelope.key_id or "default"))
        if envelope.bucket_key:
            headers.append((_BUCKET_KEY, "true"))
        # The context is returned only for writes.
        if envelope.context and parameters.method is not None:
            headers.append((_CONTEXT, envelope.context))
    return headers


async def update_object_encryption(call: Call) -> Response:
    """Handle UpdateObjectEncryption: switch from SSE-S3 or SSE-KMS to a KMS key.

    No data is moved.
    """
    store = call.store
    if not isinstance(store, EncryptedStore):
        raise not_implemented("encryption")
    method = _new_method(await call.read_document("ObjectEncryption"))
    version_id = version_of(call.query)

    def check(record: ObjectRecord | None) -> None:
        reauthorize(call, record)
        if record is not None and object_lock.is_locked(record.attributes, call.env.wall_us()):
            raise S3Error("AccessDenied", "The object is protected by S3 Object Lock.")

    for _ in range(TRIES_MAX):
        record = (await store.get_object(call.where, version_id=version_id)).record
        reauthorize(call, record)
        envelope = envelope_of(record.attributes)
        if envelope is None or envelope.kind == CUSTOMER:
            raise S3Error("InvalidRequest", _UNSUPPORTED_SOURCE)
        try:
            await store.rewrap(call.where, method, version_id=version_id, check=check)
        except PreconditionFailed:
            continue
        return Response(200)
    raise S3Error("OperationAborted")


def _new_method(node: Node) -> Method:
    """Parse the new SSE-KMS method, or raise InvalidRequest."""
    kms_node = node.one("SSE-KMS")
    if kms_node is None:
        raise S3Error(
            "InvalidRequest",
            "Requests that modify an object encryption configuration require a valid new "
            "encryption type. Valid values are SSEKMS.",
        )
    key_id = (kms_node.value("KMSKeyArn") or "").strip()
    bucket_key = (kms_node.value("BucketKeyEnabled") or "false").strip()
    if not key_id:
        raise S3Error("InvalidRequest", "SSE-KMS requires a KMS key.")
    if bucket_key not in {"true", "false"}:
        raise S3Error("InvalidRequest", "The BucketKeyEnabled value isn't valid.")
    return Method(KMS, kms_key_name(key_id), bucket_key=bucket_key == "true")


# -- Buckets --------------------------------------------------------------------------------------


async def get_bucket_encryption(call: Call) -> Response:
    """Handle GetBucketEncryption."""
    record = await call.store.get_container(call.account, call.bucket)
    rule = bucket_default.default_encryption_of(record.attributes)
    if rule is None and isinstance(call.store, EncryptedStore):
        rule = call.store.default
    if rule is None:
        raise S3Error(
            "ServerSideEncryptionConfigurationNotFoundError", fields=(("BucketName", call.bucket),)
        )
    key = optional("KMSMasterKeyID", rule.key_id)
    types = [(CUSTOMER, rule.blocks_customer_keys), (BLOCK_NONE, rule.blocks_none)]
    blocked = "".join(element("EncryptionType", name) for name, is_listed in types if is_listed)
    return xml_response(
        document(
            "ServerSideEncryptionConfiguration",
            "<Rule><ApplyServerSideEncryptionByDefault>",
            element("SSEAlgorithm", rule.algorithm) + key,
            "</ApplyServerSideEncryptionByDefault>",
            element("BucketKeyEnabled", "true" if rule.bucket_key else "false"),
            f"<BlockedEncryptionTypes>{blocked}</BlockedEncryptionTypes>" if blocked else "",
            "</Rule>",
        )
    )


async def put_bucket_encryption(call: Call) -> Response:
    """Handle PutBucketEncryption, which applies to objects written afterwards."""
    if not isinstance(call.store, EncryptedStore):
        raise not_implemented("encryption")
    rule = parse_rule(await call.read_document("ServerSideEncryptionConfiguration"))
    change = {bucket_default.ATTRIBUTE: bucket_default.encode_default(rule)}
    await call.store.update_container(call.account, call.bucket, change)
    return Response(200)


async def delete_bucket_encryption(call: Call) -> Response:
    """Handle DeleteBucketEncryption."""
    await call.store.update_container(call.account, call.bucket, {bucket_default.ATTRIBUTE: None})
    return Response(204)


def parse_rule(node: Node) -> BucketEncryption:
    """Parse the single rule of an encryption configuration.

    Raises:
        S3Error: MalformedXML, InvalidArgument or NotImplemented.
    """
    rule = node.only("Rule").one("Rule")
    if rule is None:
        raise S3Error("MalformedXML")
    rule.only("ApplyServerSideEncryptionByDefault", "BucketKeyEnabled", "BlockedEncryptionTypes")
    applied = rule.one("ApplyServerSideEncryptionByDefault")
    algorithm, key_id = AES256, ""
    if applied is not None:
        applied.only("SSEAlgorithm", "KMSMasterKeyID")
        algorithm = (applied.value("SSEAlgorithm") or "").strip()
        key_id = (applied.value("KMSMasterKeyID") or "").strip()
    if algorithm == DSSE:
        raise not_implemented(DSSE)
    if algorithm not in {AES256, KMS}:
        raise S3Error("MalformedXML")
    if key_id and algorithm == AES256:
        raise S3Error(
            "InvalidArgument",
            "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms",
        )
    bucket_key = (rule.value("BucketKeyEnabled") or "false").strip()
    types = rule.one("BlockedEncryptionTypes")
    blocked = (
        [type_node.text.strip() for type_node in types.only("EncryptionType").children]
        if types
        else []
    )
    if bucket_key not in {"true", "false"} or set(blocked) not in ({CUSTOMER}, {BLOCK_NONE}, set()):
        raise S3Error("MalformedXML")
    return BucketEncryption(
        algorithm,
        key_id,
        bucket_key == "true",
        blocks_customer_keys=CUSTOMER in blocked,
        blocks_none=BLOCK_NONE in blocked,
    )
