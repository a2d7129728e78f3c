"""Expected contents of an old data directory, and clients to write and read them.

This module imports nothing from the product, because `make.py` runs on the older release.
"""

from __future__ import annotations

import hashlib
import json
import time
import urllib.request
from collections.abc import Iterator
from typing import Any
from urllib.error import HTTPError

import boto3
from botocore.config import Config

PASSWORD = "a password of long ago"
USER, PROJECT, VOLUME, SNAPSHOT, IMAGE = "alice", "demo", "data", "before", "disk"
MICROVERSIONS = {"compute": "2.79", "volume": "3.60"}
PART_BYTES = 5 << 20
OBJECT_SIZES = {
    "replicated": {"empty": 0, "small": 100, "inline": 4000, "large": 9_000_000, "a/b c/ü": 70_000},
    "coded": {"short": 3000, "long": 5_000_000},
}
PART_COUNT = 2


def body(name: str, size: int) -> bytes:
    """Return compressible test data that differs for each name."""
    line = hashlib.sha256(name.encode()).hexdigest().encode() + b"\n"
    return (line * (size // len(line) + 1))[:size]


def disk_contents() -> bytes:
    """Return the contents of the image and of the volume created from it."""
    return body(IMAGE, 3 << 20)


class Api:
    """Client for the control plane APIs, authenticated as one user."""

    def __init__(self, url: str, identity: dict[str, Any], project: str = "") -> None:
        self._base = url.removesuffix("/identity/v3")
        auth: dict[str, Any] = {"identity": identity}
        if project:
            auth["scope"] = {"project": {"name": project, "domain": {"id": "default"}}}
        _, headers, _ = self._send("POST", "/identity/v3/auth/tokens", {"auth": auth}, {})
        self._token = headers["X-Subject-Token"]

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request and return the response body, decoded if it is JSON."""
        service = path.split("/")[1]
        headers = {"X-Auth-Token": self._token}
        if service in MICROVERSIONS:
            headers["OpenStack-API-Version"] = f"{service} {MICROVERSIONS[service]}"
        _, response_headers, data = self._send(method, path, body, headers)
        return (
            json.loads(data)
            if data and "json" in response_headers.get("Content-Type", "")
            else data
        )

    def until(self, path: str, kind: str, status: str) -> Any:
        """Poll a resource until it has the given status, and return it."""
        while True:
            response = self.call("GET", path)
            row = response.get(kind, response)
            if row["status"] == status:
                return row
            assert "error" not in row["status"], row
            time.sleep(0.2)

    def id_of(self, path: str, kind: str, name: str) -> str:
        """Return the ID of the resource with this name."""
        return next(
            resource["id"] for resource in self.call("GET", path)[kind] if resource["name"] == name
        )

    def _send(self, method: str, path: str, body: Any, headers: dict[str, str]) -> Any:
        raw = isinstance(body, bytes)
        data = body if raw or body is None else json.dumps(body).encode()
        content_type = "application/octet-stream" if raw else "application/json"
        sent = {"Content-Type": content_type, **headers}
        request = urllib.request.Request(self._base + path, data, sent, method=method)
        try:
            with urllib.request.urlopen(request) as response:
                return response.status, response.headers, response.read()
        except HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.code} {error.read()!r}") from None


def password_identity(name: str, text: str) -> dict[str, Any]:
    """Return the `identity` object for password authentication."""
    user = {"name": name, "domain": {"id": "default"}, "password": text}
    return {"methods": ["password"], "password": {"user": user}}


def admin_client(env: dict[str, str]) -> Api:
    """Return an administrator client, using the credentials from `ringstack env`."""
    identity = password_identity(env["OS_USERNAME"], env["OS_PASSWORD"])
    return Api(env["OS_AUTH_URL"], identity, env["OS_PROJECT_NAME"])


def s3(env: dict[str, str]) -> Any:
    """Return an S3 client that uses the cloud's root keys."""
    return boto3.client(
        "s3",
        endpoint_url=env["AWS_ENDPOINT_URL"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        region_name=env["AWS_DEFAULT_REGION"],
        config=Config(s3={"addressing_style": "path"}),
    )


def objects() -> Iterator[tuple[str, str, bytes]]:
    """Yield the bucket, name and contents of every object except the multipart one."""
    for bucket, sizes in OBJECT_SIZES.items():
        for name, size in sizes.items():
            yield bucket, name, body(name, size)
