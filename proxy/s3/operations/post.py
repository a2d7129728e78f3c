"""PostObject, the browser form upload.

The form's fields are read first, within limits. The policy's signature is verified before the
policy is parsed. Every condition is checked before the file's first byte is stored, and the length
range is checked while the file streams.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

from core.aws.caller import ANONYMOUS_IDENTITY, AccessKeyLookup, Identity
from core.aws.condition import UNKNOWN, request_tag_conditions
from core.env import Env
from core.http.server import Body, Response
from proxy.authorization import write_context
from proxy.notification.rules import POST
from proxy.notification.selection import name_event
from proxy.s3 import encryption, lock, metadata, post_policy, storage_class
from proxy.s3.authorization import commit_check, require_addressed
from proxy.s3.call import Call, xml_response
from proxy.s3.operations import access
from proxy.s3.payload import PUT_BYTES_MAX, hex_of_md5, too_large
from proxy.s3.post_policy import LengthRange, Policy
from proxy.s3.protocol import acl, checksum, tagging
from proxy.s3.protocol.checksum import Algorithm, Hasher
from proxy.s3.protocol.errors import S3Error, check_header_value, not_implemented
from proxy.s3.protocol.form import FormParser, boundary_of
from proxy.s3.protocol.route import check_key
from proxy.s3.protocol.xml import document, echo, element, parse, url_encoded
from proxy.s3.sigv4 import parse_time
from proxy.s3.storage_class import PolicyByClass
from proxy.s3.versioning import version_headers
from store.record import BodyDigest, Draft, StoredObject

_HEADERS = ("cache-control", "content-disposition", "content-encoding", "expires")
# Form fields that are treated like the headers of the same name.
_AS_HEADERS = encryption.HEADERS | {b"x-amz-storage-class", metadata.REDIRECT_HEADER.encode()}


class FormUpload(NamedTuple):
    """The context of a form upload: destination, body and key lookup.

    `new_call` builds the equivalent `Call` for an identity and an object key.
    """

    new_call: Callable[[Identity, str], Awaitable[Call]]
    env: Env
    lookup_key: AccessKeyLookup
    region: str
    bucket: str
    body: Body
    classes: PolicyByClass


def is_form(headers: Mapping[bytes, bytes]) -> bool:
    """Return True if the request body is multipart/form-data."""
    return headers.get(b"content-type", b"").lower().startswith(b"multipart/form-data")


async def reject_signed(call: Call) -> Response:
    """Reject a POST to a bucket with signed headers.

    A form upload carries its signature in the form instead.
    """
    raise S3Error("MethodNotAllowed", fields=(("Method", call.method), ("ResourceType", "BUCKET")))


async def post_object(upload: FormUpload, content_type: str) -> Response:
    """Handle PostObject, raising S3Error on failure.

    Nothing is stored before the policy has been checked.
    """
    form = FormParser(boundary_of(content_type))
    first_pieces = await _read_fields(upload.body, form)
    fields = form.fields
    policy, identity = await _verify_form(upload, fields)
    key = _key(form)
    if policy is not None:
        policy.check({**fields, "key": key, "bucket": upload.bucket}, upload.env.wall_us() / 1e6)
    draft = _draft(form)
    call = await upload.new_call(identity, key)
    headers = {name.encode("utf-8", "replace"): value.encode() for name, value in fields.items()}
    _set_condition_values(call, headers, draft)
    await require_addressed(call, "s3:PutObject")
    if "tagging" in fields:
        await require_addressed(call, "s3:PutObjectTagging")
    call.store = encryption.store_for_request(call.store, "PostObject", headers)
    acl_headers = {acl.CANNED_HEADER: fields["acl"].encode()} if "acl" in fields else {}
    draft.attributes.update(access.new_object_attributes(call, acl_headers))
    written = await _store_file(
        call, form, first_pieces, length=None if policy is None else policy.length, draft=draft
    )
    return _success_response(call, fields, key, written)


def _set_condition_values(call: Call, headers: Mapping[bytes, bytes], draft: Draft) -> None:
    """Expose the form fields to policy conditions as if they were PUT headers."""
    put_headers = {name: headers[name] for name in _AS_HEADERS if name in headers}
    if b"acl" in headers:
        put_headers[acl.CANNED_HEADER] = headers[b"acl"]
    call.headers = {**call.headers, **put_headers}
    tags = request_tag_conditions(draft.attributes.get(tagging.ATTRIBUTE, ""))
    call.condition_values = {**tags, **write_context({}, creates_object=True)}
    if call.identity.account:
        signed_s = parse_time(headers.get(b"x-amz-date", b"").decode())
        age = UNKNOWN if signed_s is None else str(call.env.wall_us() // 1000 - signed_s * 1000)
        version = "AWS" if b"awsaccesskeyid" in headers else "AWS4-HMAC-SHA256"
        signature = {"authtype": "POST", "signatureage": age, "signatureversion": version}
        call.condition_values = {
            **call.condition_values,
            **{f"s3:{name}": (value,) for name, value in signature.items()},
        }


async def _verify_form(
    upload: FormUpload, fields: Mapping[str, str]
) -> tuple[Policy | None, Identity]:
    """Verify a form's signature, and return its policy and signer.

    An unsigned form yields no policy and the anonymous caller. Raise AccessDenied on failure.
    """
    access = post_policy.access_key_of(fields)
    if not access and "policy" not in fields:
        return None, ANONYMOUS_IDENTITY
    signer = await upload.lookup_key(access, fields.get("x-amz-security-token", ""))
    signed = post_policy.verify(
        fields, secret=signer.secret if signer else None, region=upload.region
    )
    assert signer is not None, "a signature without a secret never verifies"
    return post_policy.parse(signed), signer.identity


async def _read_fields(body: Body, form: FormParser) -> list[bytes]:
    """Parse the form fields that precede the file, and return any file bytes already read."""
    while chunk := await body.read():
        pieces = form.feed(chunk)
        if form.in_file:
            return pieces
    form.finish()
    raise S3Error("MalformedPOSTRequest")


def _key(form: FormParser) -> str:
    """Return the object key with `${filename}` substituted.

    Raise InvalidArgument or KeyTooLongError if it is invalid.
    """
    template = form.fields.get("key")
    if template is None:
        raise S3Error(
            "InvalidArgument",
            "Bucket POST must contain a field named 'key'.  If it is specified, please check "
            "the order of the fields.",
        )
    key = template.replace("${filename}", form.filename)
    if not key or "\0" in key:
        raise S3Error("UserKeyMustBeSpecified")
    check_key(key)
    return key


def _draft(form: FormParser) -> Draft:
    """Return the object draft for a form, raising the same errors as a PUT would."""
    fields = form.fields
    for name, value in fields.items():
        if _is_header_field(name):
            check_header_value(name, value)
        if name.encode("utf-8", "replace") in metadata.UNSUPPORTED_HEADERS | lock.HEADERS:
            raise not_implemented(name)
    headers = {
        name.encode(): value.encode() for name, value in fields.items() if _is_header_field(name)
    }
    attributes = metadata.parse_attributes(headers, tags=False)
    if "tagging" in fields:
        encoded_tags = tagging.parse_document(
            parse(fields["tagging"].encode(), "Tagging"), tagging.OBJECT_TAGS_MAX
        )
        if encoded_tags:
            attributes[tagging.ATTRIBUTE] = encoded_tags
    return Draft(metadata.content_type(headers), attributes)


def _is_header_field(name: str) -> bool:
    """Return True if a form field corresponds to a PUT header."""
    return (
        name in _HEADERS
        or name in {"content-type", storage_class.HEADER, metadata.REDIRECT_HEADER}
        or name.startswith("x-amz-meta-")
    )


async def _store_file(
    call: Call,
    form: FormParser,
    first_pieces: list[bytes],
    *,
    length: LengthRange | None,
    draft: Draft,
) -> StoredObject:
    headers = {name.encode("utf-8", "replace"): v.encode() for name, v in form.fields.items()}
    declared = checksum.parse_headers(headers)
    algorithm = None if declared is None else declared[0]
    md5 = form.fields.get("content-md5")
    expected = None if md5 is None else hex_of_md5(md5.encode())
    hasher = None if algorithm is None else algorithm.new()

    def finish(digest: BodyDigest) -> Draft:
        _check_length(length, digest.size)
        if expected is not None and digest.md5 != expected:
            raise S3Error("BadDigest")
        if declared is not None and hasher is not None:
            _check_checksum(declared, hasher)
            draft.attributes.update(checksum.attributes_of(*declared))
        return draft

    sizes = (
        PUT_BYTES_MAX,
        await call.remaining_quota(None),
        None if length is None else length.high,
    )
    size_max = min(size for size in sizes if size is not None)
    stream = _stream_file(call.body, form, first_pieces, size_max=size_max, hasher=hasher)
    storage_policy = storage_class.policy_of(draft.attributes, call.storage_classes)
    name_event(POST)
    return await call.store.put_object(
        call.where, stream, finish, check=commit_check(call.authorizations), policy=storage_policy
    )


def _check_checksum(declared: tuple[Algorithm, str], hasher: Hasher) -> None:
    algorithm, value = declared
    if checksum.check_value(algorithm, value) != checksum.encode(hasher.digest()):
        raise checksum.mismatch(algorithm)


def _check_length(limit: LengthRange | None, size: int) -> None:
    """Raise EntityTooSmall or EntityTooLarge outside the content-length-range."""
    if limit is None:
        return
    if size > limit.high:
        raise too_large(size, limit.high)
    if size < limit.low:
        raise S3Error(
            "EntityTooSmall",
            fields=(("ProposedSize", str(size)), ("MinSizeAllowed", str(limit.low))),
        )


async def _stream_file(
    body: Body,
    form: FormParser,
    first_pieces: list[bytes],
    *,
    size_max: int,
    hasher: Hasher | None,
) -> AsyncIterator[bytes]:
    """Yield the file's bytes, and raise EntityTooLarge beyond `size_max`."""
    total = 0
    pieces = first_pieces
    while True:
        for piece in pieces:
            total += len(piece)
            if total > size_max:
                raise too_large(total, size_max)
            if hasher is not None:
                hasher.update(piece)
            yield piece
        chunk = await body.read()
        if not chunk:
            break
        pieces = form.feed(chunk)
    form.finish()


def _success_response(
    call: Call, fields: Mapping[str, str], key: str, written: StoredObject
) -> Response:
    """Build the response for success_action_redirect or success_action_status."""
    etag = f'"{written.record.etag}"'
    location = f"{call.base_url}/{url_encoded(f'{call.bucket}/{key}')}"
    redirect = fields.get("success_action_redirect") or fields.get("redirect")
    if redirect and _is_url(redirect):
        separator = "&" if urlsplit(redirect).query else "?"
        query_string = urlencode({"bucket": call.bucket, "key": key, "etag": etag})
        return Response(303, [("ETag", etag), ("Location", redirect + separator + query_string)])
    headers = [("ETag", etag), ("Location", location), *version_headers(call, written.record)]
    headers += encryption.response_headers(call.store, written.record)
    stored_checksum = checksum.stored_checksum_of(written.record.attributes)
    if stored_checksum is not None:
        algorithm, value, kind = stored_checksum
        headers += [(algorithm.header, value), ("x-amz-checksum-type", kind)]
    status = fields.get("success_action_status")
    if status == "201":
        body = document(
            "PostResponse",
            element("Location", location),
            element("Bucket", call.bucket),
            echo("Key", key),
            element("ETag", etag),
        )
        return xml_response(body, headers, 201)
    return Response(200 if status == "200" else 204, headers)


def _is_url(text: str) -> bool:
    """Return True for an absolute HTTP(S) URL that is safe to put in a header."""
    if not text.isprintable() or not text.isascii() or " " in text:
        return False
    try:
        parts = urlsplit(text)
    except ValueError:
        return False
    return parts.scheme in {"http", "https"} and bool(parts.netloc)
