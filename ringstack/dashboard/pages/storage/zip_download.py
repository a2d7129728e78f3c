"""Download of selected objects and folders as one ZIP archive.

The console reads the objects with the user's token and streams the archive without compression. If
a read fails, the connection is aborted before the central directory, so the browser reports a
failed download and no tool accepts the file as complete.
"""

from __future__ import annotations

import email.utils
import io
import stat
import zipfile
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager
from typing import Any
from urllib.parse import quote

from core.errors import Refused, Unavailable
from core.http.client import Reply
from core.http.listener import READ_ONLY
from core.http.message import Response
from ringstack.dashboard import login, request_context
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url, parent_folder
from ringstack.dashboard.pages.storage.zip_names import entry_names
from ringstack.dashboard.request_context import PageRequest, raise_for_status

# These two limits bound the memory of the central directory, which ends the archive.
ENTRIES_MAX = 20_000
NAME_CHARS_MAX = 4_000_000
DOWNLOADS_PER_USER_MAX = 4  # A client that stops reading holds the memory of its download.
LISTING_PAGE_SIZE = 1000
RANGE_BYTES = 2 << 20  # Computing the CRC of one range occupies the event loop for about 1 ms.
EARLIEST_TIME = (1980, 1, 1, 0, 0, 0)  # The ZIP format cannot express an earlier time.


class _Output(io.RawIOBase):
    """Unseekable file that buffers the output of `zipfile` until it is sent."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def write(self, data: Any) -> int:
        self._pieces.append(bytes(data))
        return len(data)

    def drain(self) -> bytes:
        """Return and discard the buffered output."""
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)


async def download_zip(context: PageRequest) -> Response:
    """Stream the form's objects and folders as a ZIP archive.

    Raises:
        RingstackError: The selection is too large, its first object cannot be read, or the user
            has too many running downloads.
    """
    # Otherwise, the server would produce the whole archive after the browser has disconnected.
    context.request.context[READ_ONLY] = True
    bucket, folders = context.path_params["bucket"], context.names("folder")
    selected = [*context.names("object"), *folders]
    if not selected:
        return login.redirect(bucket_url(bucket, "".join(context.names("prefix"))))
    parent = parent_folder(selected[0])
    title = (selected[0] if len(selected) == 1 else parent).rstrip("/").rpartition("/")[2]
    disposition = f"attachment; filename*=UTF-8''{quote(title or bucket, safe='')}.zip"
    headers = [("Content-Type", "application/zip"), ("Content-Disposition", disposition)]
    body = _response_body(context, parent)
    await anext(body)  # A failure before the response starts can still be shown as an error page.
    return Response(200, headers, body)


async def _response_body(context: PageRequest, parent: str) -> AsyncGenerator[bytes, None]:
    """Yield an empty piece once the first object has been read, and then the archive."""
    with _download_slot(context):
        names = await _list_selection(context, parent)
        entries = await context.console.env.offload(lambda: entry_names(list(names.values())))
        async with aclosing(_archive(context, dict(zip(names, entries, strict=True)))) as archive:
            piece = await anext(archive)
            yield b""
            yield piece
            async for piece in archive:
                yield piece


@contextmanager
def _download_slot(context: PageRequest) -> Iterator[None]:
    """Count a running download of the user, or raise Refused if the user has too many."""
    running, user_id = context.console.zip_downloads, context.session.user_id
    if running[user_id] >= DOWNLOADS_PER_USER_MAX:
        raise Refused(
            "TooMany",
            f"You already have {DOWNLOADS_PER_USER_MAX} ZIP downloads running. Wait until one "
            "has finished, or cancel it.",
        )
    running[user_id] += 1
    try:
        yield
    finally:
        running[user_id] -= 1
        if not running[user_id]:
            del running[user_id]


async def _list_selection(context: PageRequest, parent: str) -> dict[str, str]:
    """Map the name of each selected object to its path below `parent`.

    Only the path of a folder marker ends with a slash. Raise Refused if there are too many objects.
    """
    paths = {name: name.removeprefix(parent).rstrip("/") for name in context.names("object")}
    name_chars = 0
    for folder in context.names("folder"):
        query = {"format": "json", "prefix": folder, "limit": str(LISTING_PAGE_SIZE)}
        while True:
            reply = await context.objects("GET", context.path_params["bucket"], query=query)
            page = reply.body or []
            for entry in page:
                path = entry["name"].removeprefix(parent)
                paths[entry["name"]] = path.rstrip("/") if entry["bytes"] else path
                name_chars += len(entry["name"])
            if len(paths) > ENTRIES_MAX or name_chars > NAME_CHARS_MAX:
                raise Refused(
                    "TooMany",
                    f"A ZIP download can contain at most {ENTRIES_MAX:,} objects, or fewer with "
                    "very long names. Select fewer folders, or use “aws s3 sync”.",
                )
            if len(page) < LISTING_PAGE_SIZE:
                break
            query["marker"] = page[-1]["name"]
    return paths


async def _archive(context: PageRequest, entries: dict[str, str]) -> AsyncGenerator[bytes, None]:
    """Yield a ZIP archive of objects, given their entry names by object name."""
    output = _Output()
    archive = zipfile.ZipFile(output, "w")
    try:
        for name, entry_name in entries.items():
            first = await _read_range(context, name, 0)
            entry = _entry_of(entry_name, first)
            size = entry.file_size
            with archive.open(entry, "w") as file:  # Uses ZIP64 if `file_size` requires it.
                for start in range(0, max(size, 1), RANGE_BYTES):
                    etag = first.headers["etag"]
                    reply = await _read_range(context, name, start, etag) if start else first
                    if len(reply.body) != min(RANGE_BYTES, size - start):
                        raise Unavailable("Changed", f"{name} changed during the download.")
                    file.write(reply.body)
                    yield output.drain()
    except BaseException:
        archive.filelist.clear()  # The directory is never sent, so do not spend time on it.
        archive.close()
        raise
    await context.console.env.offload(archive.close)
    yield output.drain()


def _entry_of(entry_name: str, first_range: Reply) -> zipfile.ZipInfo:
    headers = first_range.headers
    modified = email.utils.parsedate(headers.get("last-modified", "")) or EARLIEST_TIME
    entry = zipfile.ZipInfo(entry_name, max(modified[:6], EARLIEST_TIME))
    total = headers.get("content-range", "").rpartition("/")[2]
    entry.file_size = int(total or len(first_range.body))
    entry.external_attr = (stat.S_IFDIR | 0o755 if entry.is_dir() else stat.S_IFREG | 0o644) << 16
    return entry


async def _read_range(context: PageRequest, name: str, start: int, etag: str = "") -> Reply:
    """Read up to `RANGE_BYTES` of an object, which must still have the `etag` if one is given."""
    session = context.session
    path = f"/v1/{session.account}/{quote(context.path_params['bucket'])}/{quote(name)}"
    headers = {"X-Auth-Token": session.token, "Range": f"bytes={start}-{start + RANGE_BYTES - 1}"}
    if etag:
        headers["If-Match"] = etag
    reply = await context.console.objects.call("GET", path, headers=headers)
    if reply.status == 416 and not start:  # The object is empty.
        return reply._replace(body=b"")
    if reply.status >= 300:
        failure = request_context.Reply(reply.status, reply.headers, None)
        raise_for_status(f"Reading {name}", failure, reply.body.decode(errors="replace"))
    return reply
