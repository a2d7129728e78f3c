"""The S3 request pipeline: target, signature, operation, handler and errors.

Only parsing happens before the signature is verified. An unsigned request is anonymous and gets
only a bucket's public permissions. A browser form upload carries its signature in the form, and its
handler verifies that first.

Service worker scripts are never served. Buckets of all accounts share paths, so a service worker
could see its user's traffic to another bucket of the same name, including signed URLs. Browsers
identify such requests with a header.
"""

from __future__ import annotations

import logging
from binascii import b2a_base64
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Protocol

from core.aws.audit import name_caller
from core.aws.authenticator import Authenticator
from core.aws.caller import ANONYMOUS_IDENTITY, AccessKey, Identity
from core.env import Env
from core.errors import Refused, RingstackError, Unavailable
from core.http.listener import SAFE_METHODS
from core.http.message import RETRY_AFTER
from core.http.server import Request, Response
from core.observability.request_scope import (
    ACTOR,
    ANONYMOUS,
    FAILED,
    FAILED_ACTOR,
    FORM,
    PRESIGNED,
    SIGNATURE,
    TOKEN,
)
from proxy.bucket_directory import BucketDirectory, BucketLocation
from proxy.notification.notifier import Notifier
from proxy.quota import Quotas
from proxy.replication import targets
from proxy.replication.targets import ReplicationService
from proxy.s3 import encryption, listing, metadata, sigv2, sigv4, versioning
from proxy.s3.audit import mark_bucket_change
from proxy.s3.authorization import authorize_operation
from proxy.s3.call import XML_TYPE, Call
from proxy.s3.operations import (
    access,
    attributes,
    bucket,
    complete,
    control,
    copy,
    cors_handlers,
    delete,
    multipart,
    multipart_listing,
    notification,
    object_lock,
    post,
    replication,
    website_endpoint,
)
from proxy.s3.operations import object as object_
from proxy.s3.protocol.errors import S3Error, to_s3_error
from proxy.s3.protocol.route import (
    BUCKET,
    OPERATIONS,
    Target,
    bucket_of_host,
    is_text,
    operation_of,
    parameters,
    query_pairs,
    target_of,
)
from proxy.s3.protocol.xml import error_document
from proxy.s3.sigv4 import Message, Verified, merge_query_headers
from proxy.s3.storage_class import PolicyByClass
from proxy.s3.versioning import marker_headers
from proxy.traffic import BUCKET_CONTEXT_KEY
from store.container import container_pins
from store.contract import Deleted, Store

log = logging.getLogger("ringstack.s3")

Handler = Callable[[Call], Awaitable[Response]]
HOSTS_MAX = 1024
# Request context key for the result of `_verify`, if the short path has verified and then declined.
VERIFIED_CONTEXT_KEY = "verified"
# Headers that policy conditions may use for any request.
CONDITION_HEADERS = (b"referer", b"user-agent")
# Pages of all buckets share one origin. A page must not find the response to another page's signed
# request in the browser cache.
VARY_AUTHORIZATION = ("Vary", "Authorization")
TOKEN_OPERATIONS = frozenset(
    {("PUT", "notification"), ("GET", "policy")}
    | {(method, query) for method in ("PUT", "DELETE") for query in ("policy", "publicAccessBlock")}
)


def _handlers() -> dict[str, Handler]:
    table: dict[str, Handler] = {
        "ListBuckets": bucket.list_buckets,
        "CreateBucket": bucket.create_bucket,
        "HeadBucket": bucket.head_bucket,
        "DeleteBucket": bucket.delete_bucket,
        "GetBucketLocation": bucket.get_bucket_location,
        "GetBucketAcl": access.get_bucket_acl,
        "PutBucketAcl": access.put_bucket_acl,
        "GetBucketPolicy": access.get_bucket_policy,
        "PutBucketPolicy": access.put_bucket_policy,
        "DeleteBucketPolicy": access.delete_bucket_policy,
        "GetBucketPolicyStatus": access.get_bucket_policy_status,
        "GetBucketOwnershipControls": access.get_bucket_ownership_controls,
        "PutBucketOwnershipControls": access.put_bucket_ownership_controls,
        "DeleteBucketOwnershipControls": access.delete_bucket_ownership_controls,
        "GetPublicAccessBlock": access.get_public_access_block,
        "PutPublicAccessBlock": access.put_public_access_block,
        "DeletePublicAccessBlock": access.delete_public_access_block,
        "GetBucketTagging": bucket.get_bucket_tagging,
        "PutBucketTagging": bucket.put_bucket_tagging,
        "DeleteBucketTagging": bucket.delete_bucket_tagging,
        "ListObjects": listing.list_objects,
        "ListObjectsV2": listing.list_objects_v2,
        "ListObjectVersions": versioning.list_object_versions,
        "GetBucketVersioning": versioning.get_bucket_versioning,
        "PutBucketVersioning": versioning.put_bucket_versioning,
        "ListMultipartUploads": multipart_listing.list_uploads,
        "GetBucketCors": cors_handlers.get_bucket_cors,
        "PutBucketCors": cors_handlers.put_bucket_cors,
        "DeleteBucketCors": cors_handlers.delete_bucket_cors,
        "GetBucketNotificationConfiguration": notification.get_bucket_notification,
        "PutBucketNotificationConfiguration": notification.put_bucket_notification,
        "GetBucketReplication": replication.get_bucket_replication,
        "PutBucketReplication": replication.put_bucket_replication,
        "DeleteBucketReplication": replication.delete_bucket_replication,
        "GetBucketWebsite": website_endpoint.get_bucket_website,
        "PutBucketWebsite": website_endpoint.put_bucket_website,
        "DeleteBucketWebsite": website_endpoint.delete_bucket_website,
        "GetBucketEncryption": encryption.get_bucket_encryption,
        "PutBucketEncryption": encryption.put_bucket_encryption,
        "DeleteBucketEncryption": encryption.delete_bucket_encryption,
        "GetBucketLifecycleConfiguration": bucket.get_bucket_lifecycle,
        "PutBucketLifecycleConfiguration": bucket.put_bucket_lifecycle,
        "DeleteBucketLifecycle": bucket.delete_bucket_lifecycle,
        "DeleteObjects": delete.delete_objects,
        "GetObject": object_.get_object,
        "HeadObject": object_.head_object,
        "PostObject": post.reject_signed,
        "PutObject": object_.put_object,
        "DeleteObject": object_.delete_object,
        "CopyObject": copy.copy_object,
        "GetObjectAcl": access.get_object_acl,
        "PutObjectAcl": access.put_object_acl,
        "GetObjectTagging": object_.get_object_tagging,
        "PutObjectTagging": object_.put_object_tagging,
        "DeleteObjectTagging": object_.delete_object_tagging,
        "UpdateObjectEncryption": encryption.update_object_encryption,
        "GetObjectAttributes": attributes.get_object_attributes,
        "GetObjectLockConfiguration": object_lock.get_object_lock_configuration,
        "PutObjectLockConfiguration": object_lock.put_object_lock_configuration,
        "GetObjectRetention": object_lock.get_object_retention,
        "PutObjectRetention": object_lock.put_object_retention,
        "GetObjectLegalHold": object_lock.get_object_legal_hold,
        "PutObjectLegalHold": object_lock.put_object_legal_hold,
        "CreateMultipartUpload": multipart.create_upload,
        "UploadPart": multipart.upload_part,
        "UploadPartCopy": multipart.upload_part_copy,
        "ListParts": multipart_listing.list_parts,
        "CompleteMultipartUpload": complete.complete_upload,
        "AbortMultipartUpload": multipart.abort_upload,
    }
    for name in OPERATIONS:
        if name in bucket.DEFAULT_DOCUMENTS:
            table[name] = partial(bucket.get_default, operation=name)
        elif name in bucket.DEFAULT_ONLY_OPERATIONS:
            table[name] = partial(bucket.accept_default, operation=name)
    return table


HANDLERS = _handlers()


class Interceptor(Protocol):
    """The additions of a test cloud. No setting gives a real cloud an interceptor."""

    def directory(self, env: Env, store: Store) -> BucketDirectory:
        """Return the namespace of the buckets."""
        ...

    async def run(self, request: Request, operation: str, call: Call) -> Response:
        """Handle an authorized operation, usually through its entry in `HANDLERS`."""
        ...

    async def serve(
        self, handler: Callable[[Request], Awaitable[Response]], request: Request
    ) -> Response:
        """Handle any request to the port, usually through `handler`."""
        ...


class S3Api:
    """The S3 API over one store.

    `domains` lists the domains for virtual-hosted-style bucket addressing. `classes` is the result
    of `storage_class.validate_mapping`.
    """

    def __init__(  # noqa: PLR0913
        self,
        store: Store,
        env: Env,
        authenticator: Authenticator,
        *,
        region: str = "us-east-1",
        domains: Sequence[str] = ("localhost", "s3.localhost"),
        classes: PolicyByClass = MappingProxyType({}),
        quotas: Quotas | None = None,
        notifier: Notifier | None = None,
        replicator: ReplicationService | None = None,
        is_format_active: Callable[[int], bool] = lambda _: True,
        interceptor: Interceptor | None = None,
    ) -> None:
        self._interceptor = interceptor
        self._store = encryption.s3_view(store)
        self._directory = (interceptor.directory if interceptor else BucketDirectory)(env, store)
        self._cross_origin = cors_handlers.CorsHandler(self._directory)
        self._quotas = quotas or Quotas(store)
        self._env = env
        self._authenticator = authenticator
        self.region = region
        self.notifier, self.replicator = notifier, replicator
        self._is_format_active = is_format_active
        self._classes = classes
        self._domains = tuple(domain.lower() for domain in domains)
        self._hosts: dict[bytes, str] = {}
        self._websites = website_endpoint.WebsiteEndpoint(
            self._directory,
            self._new_call,
            region=region,
            domains=self._domains,
        )

    async def handle(self, request: Request) -> Response:
        """Handle a request.

        Every failure becomes an S3 error document, or an error page for a website host.
        """
        container_pins.begin()
        request_id = request.context.get("id")
        if request_id is None:
            request_id = self._env.random_bytes(8).hex().upper()
            request.context["id"] = request_id
        host = request.headers.get(b"host", b"")
        website = ""
        if website_endpoint.HOST_MARKER in host:
            website = self._websites.bucket_of(self._host(host))
        if website:
            ids = (("RequestId", request_id), ("HostId", _host_id(request_id)))
            response = await self._websites.respond(request, website, ids)
        else:
            response = await self._respond(request, request_id)
        add_request_id(response, request_id)
        return response

    async def _respond(self, request: Request, request_id: str) -> Response:
        try:
            response = await self._handle(request)
        except Deleted as error:
            headers = marker_headers(error.marker)
            response = self._error_response(
                request, S3Error("NoSuchKey", headers=headers), request_id
            )
        except (Refused, Unavailable) as error:
            response = self._error_response(request, to_s3_error(error), request_id)
        except Exception:
            log.exception("%s %s failed (%s)", request.method, request.path, request_id)
            response = self._error_response(request, S3Error("InternalError"), request_id)
        if b"origin" in request.headers and request.method != "OPTIONS":
            response.headers += await self._cors_headers(request)
        if b"sec-fetch-site" in request.headers and b"authorization" in request.headers:
            response.headers.append(VARY_AUTHORIZATION)
        return response

    async def _handle(self, request: Request) -> Response:
        if b"service-worker" in request.headers:
            raise S3Error(
                "AccessDenied", "Service workers are not allowed on paths shared between tenants."
            )
        pairs = query_pairs(request.query)
        if request.method == "OPTIONS":
            account = await self._claimed_account(request)
            return await self._cross_origin.preflight(request, self.target(request), account)
        if request.method not in SAFE_METHODS:
            mark_bucket_change(request, pairs, self.target)
        message = Message(request.method, request.path, pairs, request.headers)
        request.context[ACTOR] = FAILED_ACTOR
        authenticated = request.context.get(VERIFIED_CONTEXT_KEY) or await self._verify(
            request, message
        )
        headers: Mapping[bytes, bytes] = request.headers
        if authenticated is None:
            if request.method == "POST" and not request.query and post.is_form(headers):
                return await self._handle_form(request)
            verified, identity = sigv4.unsigned(headers), await self._unsigned_caller(request)
        else:
            verified, identity = authenticated[0], authenticated[1].identity
            name_caller(request, identity, PRESIGNED if verified.signed.presigned else SIGNATURE)
        if verified.signed.presigned:
            headers = merge_query_headers(headers, pairs)
        if control.is_control_request(request.path, request.headers):
            return await self._handle_control(request, identity, verified, pairs)
        query = parameters(pairs)
        target = self.target(request)
        call = self._new_call(request, target, identity, verified)
        call.query, call.headers = query, headers
        if not target.bucket and targets.QUERY in query:
            if not call.verified.signed.scope.date:  # Version 2 would not sign the query.
                raise S3Error("AccessDenied", "This request needs Signature Version 4.")
            request.context[BUCKET_CONTEXT_KEY] = identity.account, ""
            return await replication.handle_targets(call)
        operation = operation_of(request.method, target.level, query, headers)
        metadata.check_supported(headers)
        call.store = encryption.store_for_request(self._store, operation, headers)
        if operation != "CreateBucket" and target.bucket:
            call.location = await self._locate_bucket(target.bucket, identity)
            call.bucket = call.location.name
            request.context[BUCKET_CONTEXT_KEY] = call.location.account, call.bucket
        else:
            request.context[BUCKET_CONTEXT_KEY] = identity.account, target.bucket
        owner = headers.get(b"x-amz-expected-bucket-owner")
        if owner is not None:
            await call.check_owner(owner)
        await authorize_operation(call, operation)
        if self._interceptor is not None:
            return await self._interceptor.run(request, operation, call)
        return await HANDLERS[operation](call)

    async def _unsigned_caller(self, request: Request) -> Identity:
        """Return the identity of an unsigned request, which is usually anonymous.

        Stacks use a Keystone token for the bucket settings that Swift lacks (`TOKEN_OPERATIONS`).
        """
        token = request.header("x-auth-token")
        if token is None or (request.method, request.query) not in TOKEN_OPERATIONS:
            del request.context[ACTOR]
            return ANONYMOUS_IDENTITY
        try:
            identity = await self._authenticator.identify(token)
        except Refused:
            raise S3Error("AccessDenied", "The token is invalid or has expired.") from None
        if identity.access_rules_allow is not None:
            raise S3Error("AccessDenied", "A token with access rules cannot be used with S3.")
        name_caller(request, identity, TOKEN)
        return identity

    async def _handle_control(
        self,
        request: Request,
        identity: Identity,
        verified: Verified,
        pairs: Sequence[tuple[str, str]],
    ) -> Response:
        """Handle a request of the S3 Control API."""
        operation, target = control.operation_of(request.method, request.path)
        call = self._new_call(request, target, identity, verified)
        call.headers = request.headers
        call.location = await self._locate_bucket(target.bucket, identity)
        call.bucket = call.location.name
        request.context[BUCKET_CONTEXT_KEY] = call.location.account, call.bucket
        await call.check_owner(request.headers[control.ACCOUNT_HEADER])
        await authorize_operation(call, operation.action)
        return await operation.handle(call, pairs)

    def _new_call(
        self, request: Request, target: Target, identity: Identity, verified: Verified
    ) -> Call:
        """Build the `Call` for a request, without resolving its bucket."""
        call = Call(
            self._store,
            self._env,
            target,
            identity=identity,
            verified=verified,
            quotas=self._quotas,
            directory=self._directory,
        )
        call.accounts = self._authenticator
        call.notifier, call.replicator = self.notifier, self.replicator
        call.is_format_active = self._is_format_active
        call.method = request.method
        call.peer = request.peer
        call.region = self.region
        call.storage_classes = self._classes
        call.base_url, call.tls_version = request.site, request.tls_version
        call.headers = {
            name: request.headers[name] for name in CONDITION_HEADERS if name in request.headers
        }
        call.body = request.body
        return call

    async def _locate_bucket(self, bucket: str, identity: Identity) -> BucketLocation:
        """Resolve a bucket name for the caller, or raise NoSuchBucket."""
        location = await self._directory.find(bucket, identity.account)
        if location is None:
            raise S3Error("NoSuchBucket")
        return location

    async def _handle_form(self, request: Request) -> Response:
        """Handle a browser form upload, which carries its own signature."""
        target = self.target(request)
        if target.level != BUCKET:
            raise S3Error("AccessDenied")

        async def call_of(identity: Identity, key: str) -> Call:
            name_caller(request, identity, FORM if identity.account else ANONYMOUS)
            verified = sigv4.unsigned(request.headers)
            call = self._new_call(request, target._replace(key=key), identity, verified)
            call.location = await self._locate_bucket(target.bucket, identity)
            call.bucket = call.location.name
            request.context[BUCKET_CONTEXT_KEY] = call.location.account, call.bucket
            return call

        upload = post.FormUpload(
            call_of,
            self._env,
            self._lookup_key,
            self.region,
            target.bucket,
            request.body,
            self._classes,
        )
        return await post.post_object(upload, request.headers[b"content-type"].decode("latin-1"))

    async def _cors_headers(self, request: Request) -> Sequence[tuple[str, str]]:
        """Return the CORS headers for the response, if the origin is allowed."""
        try:
            account, target = await self._claimed_account(request), self.target(request)
        except RingstackError:
            return ()
        return await self._cross_origin.headers(request, target, account)

    async def _claimed_account(self, request: Request) -> str:
        """Return the account of a request's access key, unverified, or "" if none."""
        pairs = query_pairs(request.query)
        message = Message(request.method, request.path, pairs, request.headers)
        if sigv2.is_used(message):
            access = sigv2.access_key_of(message)
        else:
            try:
                signed = sigv4.parse(message)
            except S3Error:
                return ""
            access = signed.scope.access_key if signed else ""
        try:
            key = await self._lookup_key(access, message.token) if access else None
        except S3Error:  # The temporary key has expired.
            return ""
        return key.identity.account if key else ""

    def target(self, request: Request) -> Target:
        """Return the bucket and key that a request addresses, or raise S3Error."""
        host = self._host(request.headers.get(b"host", b""))
        return target_of(request.path, host, self._domains)

    async def _verify(
        self, request: Request, message: Message
    ) -> tuple[Verified, AccessKey] | None:
        """Return the verified signature and its key, or None for an unsigned request.

        Raise S3Error if verification fails.
        """
        now_s = self._env.wall_us() // 1_000_000
        if sigv2.is_used(message):
            key = await self._lookup_key(sigv2.access_key_of(message), message.token)
            if key is not None:
                name_caller(request, key.identity, FAILED)
            host = self._host(message.headers.get(b"host", b""))
            verified = sigv2.verify(
                message,
                bucket=bucket_of_host(host, self._domains),
                secret=key.secret if key else None,
                now_s=now_s,
            )
        else:
            signed = sigv4.parse(message)
            if signed is None:
                return None
            key = await self._lookup_key(signed.scope.access_key, message.token)
            if key is not None:
                name_caller(request, key.identity, FAILED)
            verified = sigv4.verify(
                message,
                signed,
                secret=key.secret if key else None,
                region=self.region,
                now_s=now_s,
            )
        assert key is not None, "a signature without a secret never verifies"
        return verified, key

    async def _lookup_key(self, access: str, token: str) -> AccessKey | None:
        """Look up an access key, or return None if it is unknown or not valid text.

        Raise InvalidToken or ExpiredToken for a bad session token.
        """
        if not is_text(access) or not is_text(token):
            return None
        key = await self._authenticator.access_key(access, token)
        if key is None and token:
            raise S3Error("InvalidToken")
        if key is not None and key.expires_us and self._env.wall_us() >= key.expires_us:
            raise S3Error("ExpiredToken")
        return key

    def _host(self, header: bytes) -> str:
        """Return the lower-case host of a Host header, without the port (cached)."""
        host = self._hosts.get(header)
        if host is None:
            host = header.decode("latin-1").strip().lower()
            if not host.endswith("]"):
                head, colon, port = host.rpartition(":")
                host = head if colon and port.isdecimal() else host
            if len(self._hosts) < HOSTS_MAX and len(header) < HOSTS_MAX:
                self._hosts[header] = host
        return host

    def _resource_fields(self, request: Request, code: str) -> tuple[tuple[str, str], ...]:
        """Return the error fields that identify the resource, for codes that have them."""
        if code == "NoSuchKey":
            return (("Key", self.target(request).key),)
        if code == "NoSuchVersion":
            version_id = dict(query_pairs(request.query)).get("versionId", "")
            return (("Key", self.target(request).key), ("VersionId", version_id))
        if code in {"NoSuchBucket", "BucketNotEmpty"}:
            return (("BucketName", self.target(request).bucket),)
        return ()

    def _error_response(self, request: Request, error: S3Error, request_id: str) -> Response:
        """Build the error response. A HEAD response has no body."""
        headers = [XML_TYPE, *error.headers]
        # Clients configured for another region read the correct one from this header.
        if error.status in {400, 403}:
            headers.append(("x-amz-bucket-region", self.region))
        elif error.status == 503:
            headers.append(RETRY_AFTER)
        if request.method == "HEAD":
            return Response(error.status, headers)
        wrapped = control.is_control_request(request.path, request.headers)
        subject = () if wrapped or error.fields else self._resource_fields(request, error.code)
        fields = (*error.fields, *subject, ("Resource", request.path))
        body = error_document(
            error.code, error.message, fields, request_id, _host_id(request_id), wrapped=wrapped
        )
        return Response(error.status, headers, body)


def add_request_id(response: Response, request_id: str) -> None:
    """Add the headers that identify the request."""
    response.headers += (("x-amz-request-id", request_id), ("x-amz-id-2", _host_id(request_id)))


def _host_id(request_id: str) -> str:
    return b2a_base64(request_id.encode(), newline=False).decode()
