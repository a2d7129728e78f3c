"""The two kinds of storage for a backup repository: a directory and an S3 bucket."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import errno
import hashlib
import os
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

from lxml import etree

from blockd.backup.s3_target import PARSER_OPTIONS
from core.aws.s3_signature import Account, authorization, path_of
from core.aws.sigv4 import UNSIGNED_PAYLOAD, canonical_query
from core.errors import Corrupt, Forbidden, Full, NotFound, Refused, Unavailable
from core.http.client import Reply
from core.http.external_client import ExternalClient
from core.limits import KIB, MIB
from core.real import make_directory, sync_directory, write_durably
from core.settings.backup import BackupSettings
from store.backup.repository import Target

TIMEOUT_S = 1800.0
RETRY_DELAYS_S = (0.5, 2.0, 8.0)
FILE_BYTES_MAX = 1024 * MIB
SLICE_BYTES = 256 * KIB
ABANDONED_S = 86_400  # The age at which the temporary file of a killed writer is deleted.

T = TypeVar("T")


class Bandwidth:
    """A limit in megabits per second that concurrent uploads share. 0 means no limit."""

    def __init__(self, mbit_s: int) -> None:
        self._seconds_per_byte = 8e-6 / mbit_s if mbit_s else 0.0
        self._free_at_s = 0.0

    async def spend(self, byte_count: int) -> None:
        """Wait for the time that some bytes take."""
        now_s = asyncio.get_running_loop().time()
        self._free_at_s = max(now_s - 0.05, self._free_at_s) + byte_count * self._seconds_per_byte
        if self._free_at_s > now_s:
            await asyncio.sleep(self._free_at_s - now_s)

    async def paced(self, data: bytes) -> AsyncIterator[bytes]:
        """Yield the data in slices, at the limited rate."""
        for start in range(0, len(data), SLICE_BYTES):
            await self.spend(len(piece := data[start : start + SLICE_BYTES]))
            yield piece


def open_target(settings: BackupSettings) -> Target:
    """Return the storage of the configured repository, or raise Refused if there is none."""
    if not settings.repository:
        text = "backup.repository is not set: see docs/operations/disaster-recovery.md"
        raise Refused("NoRepository", text)
    return (DirectoryTarget if settings.repository.startswith("/") else S3Target)(settings)


class DirectoryTarget:
    """A directory. It is never created, because it may be on a file system that is not mounted."""

    def __init__(self, settings: BackupSettings) -> None:
        self._root = Path(settings.repository)
        self._first_stat: os.stat_result | None = None
        self._bandwidth = Bandwidth(settings.bandwidth_mbit_s)

    def _check_mounted(self) -> None:
        """Raise Unavailable unless the directory is the same as at its first use."""
        if not self._root.is_dir():
            text = f"the repository {self._root} does not exist: create or mount it"
            raise Unavailable("NoRepository", text)
        self._first_stat = self._first_stat or self._root.stat()
        if not os.path.samestat(self._first_stat, self._root.stat()):
            raise Unavailable("NoRepository", f"{self._root} was unmounted or replaced: mount it")

    async def _run(self, action: Callable[[], T]) -> T:
        def run() -> T:
            self._check_mounted()
            try:
                return action()
            finally:
                self._check_mounted()

        try:
            return await asyncio.wait_for(asyncio.to_thread(run), TIMEOUT_S)
        except OSError as error:
            text = f"cannot use the repository {self._root}: {error.strerror or 'it timed out'}"
            kinds = {errno.ENOSPC: Full, errno.EDQUOT: Full, errno.ENOENT: NotFound}
            kind = Forbidden if isinstance(error, PermissionError) else Unavailable
            raise kinds.get(error.errno or 0, kind)("BadRepository", text) from None

    async def put(self, name: str, data: bytes) -> None:
        def write() -> None:
            make_directory((self._root / name).parent)
            write_durably(self._root / name, data)

        await self._bandwidth.spend(len(data))
        await self._run(write)

    async def get(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        def read() -> bytes:
            try:
                with (self._root / name).open("rb") as file:
                    file.seek(start)
                    return file.read(length and min(length, os.fstat(file.fileno()).st_size))
            except OSError as error:
                if error.errno not in {errno.EIO, errno.EBADMSG, errno.EUCLEAN}:
                    raise
                raise Corrupt("DamagedBackup", f"cannot read {name}: {error.strerror}") from None

        return await self._run(read)

    async def files(self, directory: str) -> AsyncIterator[dict[str, int]]:
        pending = [""]

        def scan() -> dict[str, int]:
            sizes: dict[str, int] = {}
            while pending and len(sizes) < 1000:
                parent = self._root / directory / (prefix := pending.pop())
                for path in parent.iterdir() if parent.exists() else ():
                    with contextlib.suppress(FileNotFoundError):  # A prune may be running.
                        if path.is_dir():
                            pending.append(f"{prefix}{path.name}/")
                        else:
                            sizes[prefix + path.name] = path.stat().st_size
            return sizes

        while pending:
            yield await self._run(scan)

    async def delete(self, name: str) -> None:
        def remove() -> None:
            (path := self._root / name).unlink(missing_ok=True)
            with contextlib.suppress(FileNotFoundError):
                sync_directory(path.parent)  # A deleted manifest must not outlive its packs.
                for temporary in path.parent.glob(".*.tmp"):
                    if temporary.stat().st_mtime < time.time() - ABANDONED_S:
                        temporary.unlink()

        await self._run(remove)


class S3Target:
    """A prefix in an existing bucket, which is addressed in path style."""

    def __init__(self, settings: BackupSettings) -> None:
        self._url = urlsplit(settings.repository)
        self._bucket, _, self._prefix = f"{self._url.path.strip('/')}/".partition("/")
        self._client = ExternalClient(f"{self._url.scheme}://{self._url.netloc}")
        self._account = Account(settings.s3_access_key, settings.s3_secret_key, settings.s3_region)
        self._bandwidth = Bandwidth(settings.bandwidth_mbit_s)

    async def _call(
        self, method: str, key: str, headers: dict[str, str], query: str = "", body: bytes = b""
    ) -> bytes:
        for delay_s in RETRY_DELAYS_S:
            try:
                return await self._attempt(method, key, headers, query, body)
            except Full:
                raise
            except Unavailable:
                await asyncio.sleep(delay_s)
        return await self._attempt(method, key, headers, query, body)

    async def _attempt(
        self, method: str, key: str, headers: dict[str, str], query: str, body: bytes
    ) -> bytes:
        path, now = path_of(self._bucket, key), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = headers | {"x-amz-content-sha256": UNSIGNED_PAYLOAD, "x-amz-date": now}
        signed = {"host": self._url.netloc, **headers}
        headers["Authorization"] = authorization(self._account, method, path, query, signed)
        try:
            reply = await self._client.call(
                method,
                f"{path}?{query}" if query else path,
                self._bandwidth.paced(body) if body else None,
                headers=headers,
                timeout_s=TIMEOUT_S,
                size_max=FILE_BYTES_MAX,
            )
        except Unavailable as error:
            raise Unavailable(error.code, f"{self._url.geturl()}: {error.message}") from None
        if reply.status == 416:  # The range starts after the end of a truncated file.
            return b""
        if reply.status >= 300:
            raise self._error(method, reply)
        return reply.body

    def _error(self, method: str, reply: Reply) -> Exception:
        code = message = ""
        with contextlib.suppress(Unavailable):
            code, message = (
                _parse(reply.body).findtext(f"{{*}}{t}", "") for t in ("Code", "Message")
            )
        text = f"{self._url.geturl()} answered a {method} with {reply.status} {code}: {message}"[
            :500
        ]
        if reply.status == 507 or "Quota" in code:
            return Full("RepositoryFull", f"the repository is full: {text}")
        if reply.status >= 500 or reply.status in {408, 429} or code == "RequestTimeout":
            return Unavailable("BadRepository", text)
        if reply.status == 403:
            return Forbidden("BadRepository", text)
        return (NotFound if code == "NoSuchKey" else Refused)("BadRepository", text)

    async def put(self, name: str, data: bytes) -> None:
        # A bucket with object lock requires this digest.
        digest = await asyncio.to_thread(hashlib.md5, data, usedforsecurity=False)
        md5 = base64.b64encode(digest.digest()).decode()
        headers = {"content-md5": md5, "content-length": str(len(data))}
        await self._call("PUT", self._prefix + name, headers, body=data)

    async def get(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        headers = {} if length is None else {"range": f"bytes={start}-{start + length - 1}"}
        return await self._call("GET", self._prefix + name, headers)

    async def files(self, directory: str) -> AsyncIterator[dict[str, int]]:
        query = {"list-type": "2", "prefix": (prefix := self._prefix + directory)}
        while True:
            page = _parse(await self._call("GET", "", {}, canonical_query(query.items())))
            # A prune must never act on an incomplete listing.
            is_last = page.findtext("{*}IsTruncated") == "false"
            query["continuation-token"] = page.findtext("{*}NextContinuationToken", "")
            if not (is_last or query["continuation-token"]):
                raise Unavailable("BadListing", f"{self._url.geturl()} returned no valid listing")
            yield {
                row.findtext("{*}Key", "").removeprefix(prefix): int(row.findtext("{*}Size", "0"))
                for row in page.iter("{*}Contents")
            }
            if is_last:
                return

    async def delete(self, name: str) -> None:
        with contextlib.suppress(NotFound):
            await self._call("DELETE", self._prefix + name, {})


def _parse(body: bytes) -> etree._Element:
    try:
        return etree.fromstring(body, etree.XMLParser(**PARSER_OPTIONS))
    except etree.XMLSyntaxError:
        raise Unavailable("BadListing", "the repository's response is not that of S3") from None
