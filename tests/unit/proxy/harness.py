"""Test harness that serves both APIs from one in-memory store, without a network."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import json
import re
import time
from typing import NamedTuple
from urllib.parse import parse_qsl

from core.aws.caller import AccessKey, IamAttributes
from core.http.server import Body, Request
from core.real import RealEnv
from proxy import layers
from proxy.s3.app import S3Api
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from store.master_keys import FixedMasterKeys
from store.record import ObjectName
from tests.model.memory_store import MemoryStore
from tests.support.services.idle_replicator import IdleReplicator
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator
from tests.unit.proxy.callers import CALLERS, HOST, OWNER_ACCOUNT, make_identity
from tests.unit.proxy.s3.signer import Signer

BUCKET = "bkt"
TEMP_URL_KEY = "temp-url-key"
BOUNDARY_TYPE = {"content-type": "multipart/form-data; boundary=B"}


class Reply(NamedTuple):
    """A response with its whole body; header names are lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def elements(self, name: str) -> list[str]:
        """Return the content of every XML element with this name."""
        return re.findall(f"<{name}>(.*?)</{name}>", self.body.decode())


class Harness:
    """A store with the bucket `bkt`, which belongs to "owner".

    The other callers are "other", "third" and "" (anonymous).
    """

    def __init__(self, runner: asyncio.Runner) -> None:
        self.run = runner.run
        self.env = RealEnv()
        self.elapsed_us = 0  # Only the store's clock advances, because signatures use real time.
        policies = (Policy(0, "default", "replicated", replicas=3),)
        self.memory = MemoryStore(lambda: self.env.wall_us() + self.elapsed_us, policies)
        self.gate = StaticAuthenticator(
            self.env, RootCredentials("A", "S", "r", "k", "AUTH_r", b"k" * 32)
        )
        identities = {
            "owner": CALLERS["owner"],
            "other": CALLERS["other"],
            "third": make_identity("t", "third"),
        }
        for name, identity in identities.items():
            self.gate.callers[name] = identity
            self.gate.keys[f"KEY{name}"] = AccessKey("secret", identity)
        self.tls_version = ""
        self.allows_server_errors = False
        self.rebuild_apis()
        assert self.s3("PUT", BUCKET).status == 200

    def rebuild_apis(self) -> None:
        """Recreate the API handlers, to drop caches and pick up patched store methods."""
        self.store = layers.compose(self.memory, self.env, FixedMasterKeys(b"m" * 32))
        self._s3 = S3Api(self.store, self.env, self.gate)
        self._s3.replicator = IdleReplicator(self.store, FixedMasterKeys(b"m" * 32))
        self._swift = SwiftApi(self.store, self.env, self.gate)

    def add_iam_user(self, name: str, *statements: dict) -> None:
        """Add an IAM user of the bucket's account whose policy has these statements."""
        iam_attributes = IamAttributes(policies=((policy_document(*statements),),))
        identity = CALLERS["owner"]._replace(operator=False, reader=False, iam=iam_attributes)
        self.gate.keys[f"KEY{name}"] = AccessKey("secret", identity)

    def s3(self, method, target, headers=None, body=b"", who="owner") -> Reply:
        """Send an S3 request; `target` is `bucket/key?query`."""
        path, _, query = f"/{target}".partition("?")
        headers = dict(headers or {})
        if body and who:
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        if who:
            signer = Signer(HOST, access_key=f"KEY{who}", secret="secret")
            headers = signer.sign(method, path, parse_qsl(query, True), headers, body).headers
        return self.run(self._send(self._s3, Request(method, path, query, {}), headers, body))

    def swift(self, method, target, headers=None, body=b"", who="owner") -> Reply:
        """Send a Swift request; `target` is `container/object?query`."""
        path, _, query = f"/v1/{OWNER_ACCOUNT}/{target}".partition("?")
        headers = {**({"x-auth-token": who} if who else {}), **(headers or {})}
        return self.run(self._send(self._swift, Request(method, path, query, {}), headers, body))

    def website(self, key: str) -> Reply:
        """Send an anonymous GET to the bucket's website endpoint."""
        return self.s3("GET", key, {"host": f"{BUCKET}.s3-website.localhost"}, who="")

    async def _send(self, api, request: Request, headers, body: bytes) -> Reply:
        headers = {"host": HOST, "content-length": str(len(body)), **headers}
        request.headers = {name.encode(): value.encode() for name, value in headers.items()}
        request.peer = "10.1.2.3"
        if self.tls_version:
            request.scheme, request.tls_version = "https", self.tls_version.strip("?")
        request.body = Body(None, len(body))
        if body:
            request.body.feed(body)
        request.body.finish()
        response = await api.handle(request)
        content = response.body
        if not isinstance(content, bytes):
            content = b"".join([bytes(piece) async for piece in content])
        assert response.status < 500 or self.allows_server_errors, content
        return Reply(response.status, {k.lower(): v for k, v in response.headers}, content)

    def configure(self, change: dict[str, str | None], bucket: str = BUCKET) -> None:
        """Set stored attributes of a bucket."""
        self.run(self.memory.update_container(OWNER_ACCOUNT, bucket, change))
        self.rebuild_apis()

    def set_policy(self, *statements: dict, bucket: str = BUCKET) -> Reply:
        """Put a bucket policy whose statements cover all principals and the whole bucket."""
        resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
        scoped = [{"Principal": "*", "Resource": resources, **entry} for entry in statements]
        return self.s3("PUT", f"{bucket}?policy", body=policy_document(*scoped).encode())

    def start_upload(self, key: str, headers=None, who="owner") -> str:
        """Start a multipart upload and return the target of its requests."""
        reply = self.s3("POST", f"{BUCKET}/{key}?uploads", headers, who=who)
        assert reply.status == 200, reply
        return f"{BUCKET}/{key}?uploadId={reply.elements('UploadId')[0]}"


def object_name(key: str, bucket: str = BUCKET) -> ObjectName:
    """Return the store's name for a key of the owner."""
    return ObjectName(OWNER_ACCOUNT, bucket, key)


def policy_document(*statements: dict) -> str:
    """Return a policy document."""
    return json.dumps({"Version": "2012-10-17", "Statement": list(statements)})


def allow(action, **condition) -> dict:
    """Return an Allow statement; keyword arguments are condition operators."""
    return {"Effect": "Allow", "Action": action, "Condition": condition}


def deny(action, **condition) -> dict:
    """Return a Deny statement; keyword arguments are condition operators."""
    return {"Effect": "Deny", "Action": action, "Condition": condition}


def completion_body(part: Reply) -> bytes:
    """Return the CompleteMultipartUpload body for an upload with this one part."""
    entry = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    return f"<CompleteMultipartUpload>{entry}</CompleteMultipartUpload>".encode()


def tagging(key: str, value: str) -> bytes:
    """Return a Tagging document with one tag."""
    tag = f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"
    return f"<Tagging><TagSet>{tag}</TagSet></Tagging>".encode()


def form(fields: dict[str, str], filename: str) -> bytes:
    """Return a multipart/form-data body for `BOUNDARY_TYPE` with one small file."""
    head = '--B\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
    parts = [head.format(name, "", value) for name, value in fields.items()]
    parts.append(head.format("file", f'; filename="{filename}"', "new"))
    return ("".join(parts) + "--B--\r\n").encode()


def temp_url_query(method: str, name: str, *, is_prefix: bool = False) -> str:
    """Return the query of a temporary URL, signed with `TEMP_URL_KEY`."""
    expires = int(time.time()) + 600
    path = f"{'prefix:' if is_prefix else ''}/v1/{OWNER_ACCOUNT}/{BUCKET}/{name}"
    signature = hmac.digest(
        TEMP_URL_KEY.encode(), f"{method}\n{expires}\n{path}".encode(), "sha256"
    )
    prefix = f"temp_url_prefix={name}&" if is_prefix else ""
    return f"?{prefix}temp_url_expires={expires}&temp_url_sig={signature.hex()}"
