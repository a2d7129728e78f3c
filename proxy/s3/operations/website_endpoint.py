"""The website endpoint `BUCKET.s3-website.DOMAIN`, and its configuration API.

The endpoint serves only unsigned GET and HEAD requests, and returns errors as HTML pages. Access is
that of an anonymous GetObject. Each bucket has its own origin, so its scripts cannot reach other
buckets, and service workers are allowed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import quote

from core.aws.caller import ANONYMOUS_IDENTITY, Identity
from core.errors import NotFound, RingstackError
from core.http.server import Request, Response
from proxy.bucket_directory import BucketDirectory, BucketLocation
from proxy.s3 import metadata
from proxy.s3.authorization import require_addressed
from proxy.s3.call import Call, xml_response
from proxy.s3.operations import object as object_
from proxy.s3.operations.cors_handlers import CorsHandler
from proxy.s3.protocol import website
from proxy.s3.protocol.errors import S3Error, to_s3_error
from proxy.s3.protocol.route import Target, percent_decode
from proxy.s3.protocol.website import Redirect, Website
from proxy.s3.sigv4 import Verified, unsigned
from proxy.s3.source import PrimedStream
from proxy.traffic import BUCKET_CONTEXT_KEY

log = logging.getLogger("ringstack.s3")

HTML = ("Content-Type", "text/html; charset=utf-8")
HOST_MARKER = b".s3-website"  # Substring of every website Host header.
READS = frozenset({"GET", "HEAD"})
CONDITIONS = (
    b"range", b"if-range", b"if-match", b"if-none-match", b"if-modified-since",
    b"if-unmodified-since",
)  # fmt: skip

CallFactory = Callable[[Request, Target, Identity, Verified], Call]


class Site(NamedTuple):
    """The bucket and website configuration that a request addresses."""

    name: str
    location: BucketLocation
    website: Website


class WebsiteEndpoint:
    """Handler for requests to website hosts."""

    def __init__(
        self,
        directory: BucketDirectory,
        new_call: CallFactory,
        *,
        region: str,
        domains: Sequence[str],
    ) -> None:
        self._directory = directory
        self._cross_origin = CorsHandler(directory, verifies_presigned=False)
        self._new_call = new_call
        self._suffixes = website.host_suffixes(domains, region)

    def bucket_of(self, host: str) -> str:
        """Return the bucket of a website host (lower case, without port), or ""."""
        suffix = next((suffix for suffix in self._suffixes if host.endswith(suffix)), "")
        return host.removesuffix(suffix) if suffix else ""

    async def respond(
        self, request: Request, bucket: str, ids: Sequence[tuple[str, str]]
    ) -> Response:
        """Return a page, redirect or error page. `ids` identifies the request in errors."""
        target = Target(bucket, request.path[1:])
        try:
            if request.method == "OPTIONS":
                return await self._cross_origin.preflight(request, target, "")
            response = await self._serve(request, bucket, ids)
        except RingstackError as error:
            response = _error_response(request, to_s3_error(error), ids)
        except Exception:
            log.exception("%s %s of website %s failed", request.method, request.path, bucket)
            response = _error_response(request, S3Error("InternalError"), ids)
        if b"origin" in request.headers:
            response.headers += await self._cross_origin.headers(request, target, "")
        return response

    async def _serve(
        self, request: Request, bucket: str, ids: Sequence[tuple[str, str]]
    ) -> Response:
        if request.method not in READS:
            error_fields = (("Method", request.method), ("ResourceType", "OBJECT"))
            raise S3Error("MethodNotAllowed", fields=error_fields)
        site = await self._find_site(bucket)
        request.context[BUCKET_CONTEXT_KEY] = site.location.account, site.name
        key = percent_decode(request.path[1:])
        redirect_all, rule = site.website.everything, site.website.rule_for(key)
        if redirect_all is not None:
            return _redirect_response(request, redirect_all, key)
        if rule is not None:
            return _redirect_response(request, rule.redirect, key, rule.prefix or "")
        try:
            return await self._serve_page(request, site, key)
        except RingstackError as failure:
            error = to_s3_error(failure)
        rule = site.website.rule_for(key, error.status)
        if rule is not None:
            return _redirect_response(request, rule.redirect, key, rule.prefix or "")
        if not site.website.error or error.status >= 500:
            raise error
        return await self._error_document(request, site, error, ids)

    async def _find_site(self, bucket: str) -> Site:
        """Look up a website, or raise NoSuchBucket or NoSuchWebsiteConfiguration."""
        location = await self._directory.find(bucket)
        if location is None:
            raise S3Error("NoSuchBucket", fields=(("BucketName", bucket),))
        configured = website.website_of(location.attributes)
        if configured is None:
            raise S3Error("NoSuchWebsiteConfiguration", fields=(("BucketName", bucket),))
        return Site(location.name, location, configured)

    async def _serve_page(self, request: Request, site: Site, key: str) -> Response:
        """Serve the object or folder index at a path. Raise S3Error or a store error on failure."""
        index = site.website.index
        is_folder = not key or key.endswith("/")
        name = key + index if is_folder else key
        conditions = {
            header: request.headers[header] for header in CONDITIONS if header in request.headers
        }
        try:
            return await self._serve_object(request, site, name, conditions)
        except NotFound:
            if not is_folder and await self._exists(request, site, f"{key}/{index}"):
                path = quote(key, safe=website.PATH_SAFE)
                # After another slash, the path would be read as a host.
                if path.startswith("/"):
                    path = "%2F" + path[1:]
                return Response(302, [("Location", f"/{path}/")])
            raise S3Error("NoSuchKey", fields=(("Key", name),)) from None

    async def _serve_object(
        self, request: Request, site: Site, key: str, headers: Mapping[bytes, bytes]
    ) -> Response:
        """Serve an object like an anonymous GetObject, or return its stored redirect.

        Raise AccessDenied or NotFound on failure.
        """
        call = await self._authorized_call(request, site, key)
        call.headers = {**call.headers, **headers}
        read = object_.head_object if request.method == "HEAD" else object_.get_object
        response = await read(call)
        url = dict(response.headers).get(metadata.REDIRECT_HEADER)
        if url is None:
            return response
        if isinstance(response.body, PrimedStream):
            await response.body.aclose()
        return Response(website.MOVED, [("Location", url)])

    async def _authorized_call(self, request: Request, site: Site, key: str) -> Call:
        """Return the `Call` for an anonymous GetObject, or raise AccessDenied."""
        call = self._new_call(request, Target(site.name, key), ANONYMOUS_IDENTITY, unsigned({}))
        call.location = site.location
        await require_addressed(call, "s3:GetObject")
        return call

    async def _exists(self, request: Request, site: Site, key: str) -> bool:
        try:
            call = await self._authorized_call(request, site, key)
            await call.snapshot().read()
        except RingstackError:
            return False
        return True

    async def _error_document(
        self, request: Request, site: Site, error: S3Error, ids: Sequence[tuple[str, str]]
    ) -> Response:
        """Serve the website's custom error document with the error's status."""
        key = site.website.error
        try:
            response = await self._serve_object(request, site, key, {})
        except RingstackError as failure:
            document_error = to_s3_error(failure)
            if document_error.code == "NoSuchKey":
                document_error = S3Error("NoSuchKey", fields=(("Key", key),))
            return _error_response(request, error, ids, document_error)
        if response.status == 200:
            response.status = error.status
            response.headers += _error_headers(error)
        return response


def _redirect_response(
    request: Request, redirect: Redirect, key: str, prefix: str = ""
) -> Response:
    url = website.redirect_url(redirect, request.site, key, request.query, prefix)
    return Response(redirect.code or website.MOVED, [("Location", url)])


def _error_headers(error: S3Error) -> list[tuple[str, str]]:
    headers = [("x-amz-error-code", error.code)]
    if error.message.isprintable():
        headers.append(("x-amz-error-message", error.message))
    return headers


def _error_response(
    request: Request,
    error: S3Error,
    ids: Sequence[tuple[str, str]],
    document_error: S3Error | None = None,
) -> Response:
    headers = [HTML, *_error_headers(error)]
    if error.code == "MethodNotAllowed":
        headers.append(("Allow", "GET, HEAD"))
    body = b"" if request.method == "HEAD" else website.error_page(error, ids, document_error)
    return Response(error.status, headers, body)


# -- Operations -----------------------------------------------------------------------------------


async def get_bucket_website(call: Call) -> Response:
    """Handle GetBucketWebsite."""
    record = await call.store.get_container(call.account, call.bucket)
    configured = website.website_of(record.attributes)
    if configured is None:
        raise S3Error("NoSuchWebsiteConfiguration", fields=(("BucketName", call.bucket),))
    return xml_response(website.render(configured))


async def put_bucket_website(call: Call) -> Response:
    """Handle PutBucketWebsite."""
    await call.store.get_container(call.account, call.bucket)
    configured = website.parse_document(await call.read_document("WebsiteConfiguration"))
    change = {website.ATTRIBUTE: website.encode_website(configured)}
    await call.store.update_container(call.account, call.bucket, change)
    return Response(200)


async def delete_bucket_website(call: Call) -> Response:
    """Handle DeleteBucketWebsite."""
    await call.store.update_container(call.account, call.bucket, {website.ATTRIBUTE: None})
    return Response(204)
