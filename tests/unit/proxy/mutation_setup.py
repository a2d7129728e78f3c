"""The bucket and objects that a mutation acts on."""

from __future__ import annotations

import json

from tests.unit.proxy.harness import TEMP_URL_KEY, Harness
from tests.unit.proxy.mutations import Fixture

ORIGINAL = b"original"


def prepare(cloud: Harness, before=None, after=None, headers=None) -> Fixture:
    """Store `k` with `headers`, setting bucket attributes `before` and `after` that."""
    cloud.configure({"meta:temp-url-key": TEMP_URL_KEY, **(before or {})})
    put_headers = {"x-amz-meta-a": "1", "x-amz-server-side-encryption": "AES256", **(headers or {})}
    stored = cloud.s3("PUT", "bkt/k", put_headers, ORIGINAL)
    manifest = json.dumps([{"path": "/bkt/k"}]).encode()
    replies = [
        stored,
        cloud.s3("PUT", "src"),
        cloud.swift("PUT", "src/a", body=b"source"),
        cloud.swift("PUT", "src/expiring", {"x-delete-after": "60"}, b"source"),
        cloud.swift("PUT", "src/manifest?multipart-manifest=put", body=manifest),
    ]
    assert all(reply.status < 300 for reply in replies), replies
    upload = cloud.start_upload("k")
    part = cloud.s3("PUT", f"{upload}&partNumber=1", body=b"part")
    cloud.configure(after or {})
    return Fixture(cloud, stored.headers.get("x-amz-version-id", "null"), upload, part)
