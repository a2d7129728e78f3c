"""The copy and the verification of one version. Refused concerns only that version."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

import msgspec

from core.errors import Conflict, Refused, Unavailable
from core.limits import MIB, MULTIPART_PARTS_MAX
from proxy.s3 import metadata, provenance, storage_class
from proxy.s3.protocol import checksum
from proxy.transfer import upload
from proxy.transfer.client import Rejected, RemoteBucket, Strings
from proxy.transfer.mutable import Mutable
from proxy.transfer.upload import KMS_KEY, SSE, Piece
from ringstack.importer.plan import NULL, Version
from ringstack.importer.report import Options, Report
from store.concurrent import map_concurrently

METADATA = (
    *("x-amz-meta-", "cache-control", "content-disposition", "content-encoding"),
    *("content-language", "content-type", "expires", metadata.REDIRECT_HEADER),
)
LARGE_BYTES, JOBS_PER_LARGE = 4 * MIB, 8  # More large streams only fill more buffers.
_ETAG = re.compile(r"[0-9a-f]{32}(?:-([0-9]{1,5}))?")


class Source:
    """A source bucket, and the features that its service has shown."""

    def __init__(
        self, bucket: RemoteBucket, *, versioned: bool, has_locks: bool, is_minio: bool
    ) -> None:
        self.bucket, self.versioned, self.is_minio = bucket, versioned, is_minio
        self._has_tagging, self._has_locks = True, has_locks

    async def check_permissions(self, version: Version) -> None:
        """Raise Refused if the key may not read tags and locks, which a GET would silently omit."""
        for name in ("tagging", "retention", "legal-hold") if self._has_locks else ("tagging",):
            try:
                await self.bucket.call("GET", version.key, {**self.query(version), name: ""})
            except Rejected as error:
                if error.code == "AccessDenied":
                    text = f"the source's key may not read the {name} of {version.key!r}"
                    raise Refused(error.code, text) from None

    def query(self, version: Version) -> Strings:
        """Return the query that selects a version."""
        return {"versionId": version.id} if self.versioned else {}

    @contextlib.asynccontextmanager
    async def open(
        self, version: Version, headers: Strings
    ) -> AsyncIterator[tuple[Strings, AsyncIterator[bytes]]]:
        """Start a download, or raise Conflict if the version is no longer the listed one."""
        async with contextlib.AsyncExitStack() as stack:
            download = self.bucket.download(version.key, self.query(version), headers)
            try:
                response, chunks = await stack.enter_async_context(download)
            except Rejected as error:
                if error.status in {404, 405, 416}:
                    raise _changed() from None
                if error.status == 400 and "encrypt" in error.message.lower():
                    text = "it is encrypted with a customer's key (SSE-C): copy it with that key"
                    raise Refused("CustomerKey", text) from None
                raise Refused(error.code, f"the source returned {error.message}") from None
            size = response.get("content-range") or response.get(
                "content-length", str(version.size)
            )
            etag = response.get("etag", version.etag).strip('"')
            if (etag, size.rpartition("/")[2]) != (version.etag, str(version.size)):
                raise _changed()
            yield response, chunks

    async def mutable(self, version: Version, headers: Strings | None = None) -> Mutable:
        """Return a version's tags and locks. `headers` are those of its download."""
        if version.listed:
            listed = msgspec.json.decode(version.listed, type=Mutable)
            return Mutable.of_headers(headers, listed.tags) if headers else listed
        if self._has_tagging:
            try:
                return await upload.read_mutable(
                    self.bucket, version.key, self.query(version), headers
                )
            except Rejected as error:
                if error.status != 501:
                    raise
                self._has_tagging = False
        return Mutable.of_headers(headers or {}, "")

    async def has(self, version: Version) -> bool:
        """Return False only if the service confirms that a version is gone."""
        try:
            await self.bucket.call("HEAD", version.key, self.query(version))
        except Rejected as error:
            if error.status not in {404, 405}:
                raise
            return error.status == 405 or error.reply.headers.get("x-amz-delete-marker") == "true"
        return True

    async def part_sizes(self, version: Version, count: int) -> Sequence[int]:
        """Return the sizes of a version's parts, or none if the service does not show them."""

        async def size_of(number: int) -> int:
            query = {**self.query(version), "partNumber": str(number)}
            reply = await self.bucket.call("HEAD", version.key, query)
            return int(reply.headers.get("content-length", 0))

        if count == 1:
            return [version.size]
        try:
            return await map_concurrently(range(1, count + 1), size_of, concurrency=4)
        except Rejected:
            return ()


def _changed() -> Conflict:
    return Conflict(
        "SourceChanged", "it changed in the source after the listing: run the import again"
    )


class VersionCopier:
    """The transfers between two buckets. `on_upload` receives the key and ID of each upload."""

    def __init__(
        self,
        source: Source,
        destination: RemoteBucket,
        options: Options,
        report: Report,
        on_upload: Callable[[str, str], None],
    ) -> None:
        self._source, self._destination, self._on_upload = source, destination, on_upload
        self._options, self._report = options, report
        self._large = asyncio.Semaphore(-(-options.jobs // JOBS_PER_LARGE))

    async def copy(self, version: Version, newest: Version | None) -> tuple[Version, Mutable]:
        """Store a version above `newest`, and return the copy with its tags and locks."""
        predecessor = (newest.id, newest.etag) if newest else None
        original = provenance.format_original(
            version.modified_us, version.nonce, version.etag, predecessor
        )
        headers, mutable = {provenance.ORIGINAL.decode(): original}, Mutable()
        if self._options.dry_run:
            if not version.is_marker:
                await self.inspect(version)
            self._report.counts["bytes"] += version.size
            return version, mutable
        if version.is_marker:
            response = (await self._destination.call("DELETE", version.key, {}, headers)).headers
        else:
            async with self._large if version.size >= LARGE_BYTES else contextlib.nullcontext():
                response, mutable = await self._upload(version, headers)
        return version._replace(id=response.get("x-amz-version-id", NULL)), mutable

    async def _upload(
        self, version: Version, headers: dict[str, str]
    ) -> tuple[dict[str, str], Mutable]:
        match = _ETAG.fullmatch(version.etag)
        count = min(int(match[1] or 0), MULTIPART_PARTS_MAX) if match else 0
        original = await self._source.part_sizes(version, count) if count and version.size else ()
        checks = match is not None and not self._options.ignore_etags
        if sizes := upload.part_sizes(version.size, original):
            described, mutable = await self.inspect(version)
            # The ETag of an encrypted multipart object does not derive from its plaintext.
            checks = checks and sizes == original and SSE not in described
            reply = await upload.put_parts(
                self._destination,
                version.key,
                headers | described,
                sizes,
                partial(self._open_piece, version),
                etag=version.etag if checks else "",
                on_start=partial(self._on_upload, version.key),
            )
        else:
            async with self._source.open(version, {"x-amz-checksum-mode": "ENABLED"}) as (
                response,
                chunks,
            ):
                described, mutable = await self._describe(version, response)
                checks = checks and not count and upload.has_md5_etags(response)
                names = [
                    kind.header for kind in checksum.ALGORITHMS.values() if kind.header in response
                ]
                if names and not count and "-" not in response[names[0]]:
                    described[names[0]] = response[names[0]]
                piece = Piece(self._counted(chunks), version.size, version.etag if checks else "")
                reply = await upload.put_piece(
                    self._destination, version.key, headers | described, piece
                )
        if not (checks or self._options.verify):
            self._note("some ETags are not checksums, so only --verify checks those objects")
        return reply.headers, mutable

    async def inspect(self, version: Version) -> tuple[dict[str, str], Mutable]:
        """Describe a version through a GET, because the errors of HEAD have no reason."""
        async with self._source.open(version, {"range": "bytes=0-0"} if version.size else {}) as (
            response,
            chunks,
        ):
            await anext(chunks, b"")
        return await self._describe(version, response)

    async def _describe(
        self, version: Version, response: Strings
    ) -> tuple[dict[str, str], Mutable]:
        """Return the headers of a copy, or raise Refused if the destination would reject them."""
        mutable = await self._source.mutable(version, response)
        headers = _metadata(response) | mutable.headers()
        class_name = response.get(storage_class.HEADER, storage_class.STANDARD)
        if class_name not in storage_class.IMMEDIATE:
            self._note(f"objects of the storage class {class_name} become STANDARD")
        elif class_name != storage_class.STANDARD:
            headers[storage_class.HEADER] = class_name
        if SSE in response:
            headers[SSE] = response[SSE].removesuffix(":dsse")
        if name := kms_key_name(response.get(KMS_KEY, "")):
            headers[KMS_KEY] = name
            self._note(f"SSE-KMS objects need the key of `ringstack encryption-key create {name}`")
        if "x-amz-missing-meta" in response:
            self._report.problem(
                f"{self._destination.name}/{version.key}", "the source withholds some metadata"
            )
        if any(char < " " and char != "\t" for value in headers.values() for char in value):
            raise Refused("BadMetadata", "its metadata contains a control character")
        metadata.parse_attributes({name.encode(): text.encode() for name, text in headers.items()})
        return headers, mutable

    def _note(self, text: str) -> None:
        self._report.note(self._destination.name, text)

    @contextlib.asynccontextmanager
    async def _open_piece(self, version: Version, start: int, size: int) -> AsyncIterator[Piece]:
        span = f"{start}-{start + size - 1}"
        async with self._source.open(version, {"range": f"bytes={span}"}) as (response, chunks):
            if size < version.size and not response.get("content-range", "").startswith(
                f"bytes {span}/"
            ):
                raise Unavailable("BadRange", "the source returned another byte range")
            yield Piece(self._counted(chunks), size)

    async def _counted(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for chunk in chunks:
            self._report.counts["bytes"] += len(chunk)
            yield chunk

    async def verify(self, version: Version, copy: Version) -> None:
        """Download a version and its copy, and raise Refused if they differ."""
        async with self._source.open(version, {}) as (response, chunks):
            digest = await _digest(chunks)
        expected = digest, _metadata(response), await self._source.mutable(version, response)
        query = {"versionId": copy.id}
        async with self._destination.download(copy.key, query, {}) as (response, chunks):
            digest = await _digest(chunks)
        mutable = await upload.read_mutable(self._destination, copy.key, query, response)
        now_us = self._destination.client.env.wall_us()
        for part, is_equal in (
            ("content", digest == expected[0]),
            ("metadata", _metadata(response) == expected[1]),
            ("tags or locks", mutable.at(now_us) == expected[2].at(now_us)),
        ):
            if not is_equal:
                text = f"the copy differs in its {part}: delete the copy, and run the import again"
                raise Refused("Differs", text)


async def _digest(chunks: AsyncIterator[bytes]) -> bytes:
    digest = hashlib.sha256()
    async for chunk in chunks:
        digest.update(chunk)
    return digest.digest()


def _metadata(response: Strings) -> dict[str, str]:
    headers = {name: value for name, value in response.items() if name.startswith(METADATA)}
    if headers.get("content-encoding") in {"", "aws-chunked"}:  # It describes only the upload.
        del headers["content-encoding"]
    return headers | {"content-type": headers.get("content-type") or metadata.DEFAULT_TYPE}


def kms_key_name(key_id: str) -> str:
    """Return the last component of a key's ARN, in the form of either Amazon or MinIO."""
    return "" if key_id.endswith("aws/s3") else re.split(r"[:/]", key_id)[-1]
