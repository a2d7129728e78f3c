"""The bounded output streams of a Spark job, and their upload to S3."""

from __future__ import annotations

import codecs
import hashlib
import hmac
import http.client
import json
import os
import ssl
import stat
import threading
import time
from pathlib import Path
from urllib.parse import quote, urlsplit

from .engine import Machine
from .spark_state import Output, SparkDesired

PART_BYTES_MAX = 8 << 20  # A log retains this much of its start, and of its end.
TAIL_JSON_BYTES_MAX = 12 << 10  # Two tails must fit in one report.


class Log:
    """A thread-safe stream that drops its middle when it grows too large."""

    def __init__(self) -> None:
        self.size = 0
        self._data = bytearray()
        self._lock = threading.Lock()
        self._file_offsets: dict[int, int] = {}

    def append(self, chunk: bytes) -> None:
        """Add bytes to the end."""
        with self._lock:
            self.size += len(chunk)
            self._data += chunk
            del self._data[PART_BYTES_MAX:-PART_BYTES_MAX]

    def copy_pipe(self, descriptor: int) -> None:
        """Append the content of a pipe until its end, and close it."""
        while chunk := os.read(descriptor, 1 << 16):
            self.append(chunk)
        os.close(descriptor)

    def copy_files(self, paths: list[Path], owner_id: int) -> None:
        """Append the new content of log files that the user `owner_id` writes and rotates."""
        offsets = {}
        for path in paths:
            try:
                descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
            except OSError:  # The file was rotated, or the job replaced it with a link.
                continue
            status = os.fstat(descriptor)
            # The job controls the path, so it could lead to a file that only root may read.
            if stat.S_ISREG(status.st_mode) and status.st_uid == owner_id:
                offset = self._file_offsets.get(status.st_ino, 0)
                chunk = os.pread(descriptor, 2 * PART_BYTES_MAX, offset)
                self.append(chunk)
                offsets[status.st_ino] = offset + len(chunk)
            os.close(descriptor)
        self._file_offsets = offsets

    def content(self) -> bytes:
        """Return the retained bytes, with a notice in place of the dropped ones."""
        with self._lock:
            dropped = self.size - len(self._data)
            notice = f"\n[{dropped} bytes omitted]\n".encode() if dropped else b""
            return bytes(self._data[:PART_BYTES_MAX] + notice + self._data[PART_BYTES_MAX:])

    def tail(self) -> Output:
        """Return the end as text. Each invalid byte becomes "?", so offsets stay exact."""
        with self._lock:
            data, size = bytes(self._data[-TAIL_JSON_BYTES_MAX:]), self.size
        while True:
            # The incremental decoder holds back a character whose last bytes have not arrived.
            text = codecs.getincrementaldecoder("utf-8")("surrogateescape").decode(data)
            text = text.encode(errors="replace").decode().replace("\0", "?")
            if len(json.dumps(text)) <= TAIL_JSON_BYTES_MAX:
                return {"offset": size - len(data), "text": text}
            data = data[len(data) // 4 :]


def put_object(machine: Machine, desired: SparkDesired, uri: str, body: bytes) -> None:
    """Store an object at an `s3://` URI with the role's key, using Signature Version 4.

    Raises:
        OSError: The connection failed, or S3 rejected the request.
        http.client.HTTPException: The response is malformed.
    """
    key, host = desired["credentials"], urlsplit(machine.s3_endpoint).netloc
    path = quote("/" + uri.partition("://")[2])
    timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    body_hash = hashlib.sha256(body).hexdigest()
    headers = {
        "host": host,
        "x-amz-content-sha256": body_hash,
        "x-amz-date": timestamp,
        "x-amz-security-token": key["session_token"],
    }
    names, lines = ";".join(headers), "".join(f"{name}:{headers[name]}\n" for name in headers)
    request_hash = hashlib.sha256(f"PUT\n{path}\n\n{lines}\n{names}\n{body_hash}".encode())
    scope = f"{timestamp[:8]}/{desired['region']}/s3/aws4_request"
    signed_text = f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{request_hash.hexdigest()}"
    signature = f"AWS4{key['secret_access_key']}".encode()
    for part in (*scope.split("/"), signed_text):
        signature = hmac.digest(signature, part.encode(), "sha256")
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={key['access_key_id']}/{scope}, "
        f"SignedHeaders={names}, Signature={signature.hex()}"
    )
    context = ssl.create_default_context(cafile=machine.ca_file)
    connection = http.client.HTTPSConnection(host, timeout=30, context=context)
    try:
        connection.request("PUT", path, body, headers)
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            detail = response.read(300).decode(errors="replace")
            raise OSError(f"S3 returned HTTP {response.status}: {detail}")
    finally:
        connection.close()
