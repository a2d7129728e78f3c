"""Tests that a request serves or changes only the record that was authorized.

Each test replaces a public object with a private one at every point between two store reads of a
request. The race needs no timing, because the store runs the overwrite after its n-th read of the
key.
"""

from __future__ import annotations

import itertools
import json

import pytest

from store.record import Draft
from tests.unit.proxy.callers import OWNER_ACCOUNT
from tests.unit.proxy.harness import Harness, allow, deny, object_name, tagging

KEY = "dir/index.html"
ETAG = "e" * 32  # The same for both objects, so that a manifest accepts either as its segment.
# A canonical ID that appears in the private object's ACL, tags and metadata.
PRIVATE_MARK = "cafe" * 16
LOCKED = {"lock:hold": "ON", "lock:mode": "GOVERNANCE", "lock:until-us": str(4 * 10**15)}
PUBLIC = {"s3:acl": "FULL_CONTROL=AllUsers", "s3:tags": "open=yes"}
PRIVATE = {
    "s3:acl": f"READ={PRIVATE_MARK}",
    "s3:tags": f"open=no&mark={PRIVATE_MARK}",
    "meta:mark": PRIVATE_MARK,
    **LOCKED,
}
# The private object's content, attributes and checksum, as they appear in responses
LEAKS = (b"SECRET", PRIVATE_MARK.encode(), b"GOVERNANCE", b"<Status>ON", b"U0VDUg==")
TAG = "s3:ExistingObjectTag/open"
RULES = {
    "acl": [],
    "allow by tag": [allow("s3:*", StringEquals={TAG: "yes"})],
    "deny by tag": [allow("s3:*"), deny("s3:*", StringEquals={TAG: "no"})],
    "deny by tag variable": [
        allow("s3:*"),
        deny("s3:*", StringLike={"aws:UserAgent": f"${{{TAG}, 'x'}}"}),
    ],
}
AGENT = {"user-agent": "no"}


async def store_object(cloud: Harness, body: bytes, attributes: dict[str, str]) -> None:
    await cloud.memory.put_bytes(object_name(KEY), body, Draft("a/b", dict(attributes), etag=ETAG))


def overwrite_after_read(cloud: Harness, count: int, attributes: dict[str, str]) -> list[int]:
    """Schedule the overwrite after `count` reads of the key.

    The returned list is filled when it happens.
    """
    read, reads, fired = type(cloud.memory).get_object, itertools.count(1), []

    async def racing(name, *, version_id=None):
        try:
            return await read(cloud.memory, name, version_id=version_id)
        finally:
            if name == object_name(KEY) and next(reads) == count:
                fired.append(count)
                await store_object(cloud, b"SECRET", attributes)

    cloud.memory.get_object = racing
    cloud.rebuild_apis()
    return fired


def with_copied_data(cloud: Harness, reply):
    """Return a copy's response together with all data that reached its destination."""
    entries = [e for name, e in cloud.memory._objects.items() if name.container == "mine"]
    return reply._replace(body=reply.body + repr(entries).encode())


def s3(method, suffix="", key=KEY, **headers):
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return lambda cloud: cloud.s3(method, f"bkt/{key}{suffix}", AGENT | http_headers, who="other")


def swift(method, name=KEY, who="other"):
    return lambda cloud: cloud.swift(method, f"bkt/{name}", AGENT, who=who)


def s3_copy(cloud, source=KEY):
    headers = AGENT | {"x-amz-copy-source": f"bkt/{source}", "x-amz-tagging-directive": "REPLACE"}
    return with_copied_data(cloud, cloud.s3("PUT", "mine/copy", headers, who="other"))


def s3_copy_with_tags(cloud):
    headers = AGENT | {"x-amz-copy-source": f"bkt/{KEY}"}
    return with_copied_data(cloud, cloud.s3("PUT", "mine/copy", headers, who="other"))


def s3_part_copy(cloud):
    upload = cloud.s3("POST", "mine/copy?uploads", who="other").elements("UploadId")[0]
    headers = AGENT | {"x-amz-copy-source": f"bkt/{KEY}"}
    reply = cloud.s3("PUT", f"mine/copy?uploadId={upload}&partNumber=1", headers, who="other")
    return with_copied_data(cloud, reply)


def swift_copy(cloud, source=KEY):
    headers = AGENT | {"destination": "mine/copy", "destination-account": "AUTH_partner"}
    return with_copied_data(cloud, cloud.swift("COPY", f"bkt/{source}", headers, who="other"))


def website(path):
    return lambda cloud: cloud.s3("GET", path, AGENT | {"host": "bkt.s3-website.localhost"}, who="")


# Reads that an object's ACL can allow
BY_ACL = {
    "s3 get": s3("GET"),
    "s3 head": s3("HEAD"),
    "s3 get version": s3("GET", "?versionId=null"),
    "s3 acl": s3("GET", "?acl"),
    "s3 copy": s3_copy,
    "s3 part copy": s3_part_copy,
    "s3 slo segment": s3("GET", key="slo"),
    "s3 symlink": s3("GET", key="link"),
    "s3 copy of a symlink": lambda cloud: s3_copy(cloud, "link"),
    "website": website(KEY),
    "website index": website("dir/"),
    "swift get": swift("GET"),
    "swift head": swift("HEAD"),
    "swift get version": swift("GET", f"{KEY}?version-id=null"),
    "swift copy": swift_copy,
    "swift copy of a symlink": lambda cloud: swift_copy(cloud, "link"),
    "swift slo segment": swift("GET", "slo"),
    "swift dlo segment": swift("GET", "dlo"),
    "swift symlink": swift("GET", "link"),
    "static web": swift("GET", who=""),
}
BY_POLICY = {
    "s3 attributes": s3("GET", "?attributes", x_amz_object_attributes="Checksum"),
    "s3 tagging": s3("GET", "?tagging"),
    "s3 retention": s3("GET", "?retention"),
    "s3 legal hold": s3("GET", "?legal-hold"),
    "s3 copy with tags": s3_copy_with_tags,
}
READS = BY_ACL | BY_POLICY | {"static web index": swift("GET", "dir/", who="")}


def prepare(cloud: Harness, rule: str) -> None:
    cloud.run(store_object(cloud, b"public", PUBLIC))
    harness = b"<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
    manifest = json.dumps([{"path": f"/bkt/{KEY}"}]).encode()
    replies = [
        cloud.s3("PUT", "mine", who="other"),
        cloud.s3("PUT", "bkt?website", body=harness + b"</WebsiteConfiguration>"),
        cloud.s3("PUT", "bkt?acl", {"x-amz-acl": "public-read"}),
        cloud.swift("PUT", "bkt/slo?multipart-manifest=put", body=manifest),
        cloud.swift("PUT", "bkt/dlo", {"x-object-manifest": "bkt/dir/i"}),
        cloud.swift("PUT", "bkt/link", {"x-symlink-target": f"bkt/{KEY}"}),
        cloud.swift("PUT", "bkt/dir/", {"content-type": "application/directory"}),
    ]
    public = {"x-amz-acl": "public-read"}
    replies += [cloud.s3("PUT", f"bkt/{key}?acl", public) for key in ("slo", "dlo", "link", "dir/")]
    if RULES[rule]:
        replies.append(cloud.set_policy(*RULES[rule]))
    assert all(reply.status < 300 for reply in replies), replies
    cloud.configure({"meta:web-index": "index.html", "s3:object-lock": "{}"})


@pytest.mark.parametrize("exists", [True, False], ids=["replaced", "created"])
@pytest.mark.parametrize(
    ("path", "rule"), [(p, r) for p in READS for r in RULES if r != "acl" or p not in BY_POLICY]
)
def test_a_read_serves_the_record_that_was_authorized(cloud, path, rule, exists):
    prepare(cloud, rule)
    private = PRIVATE | {"s3:checksum-crc32": "U0VDUg==", "s3:checksum-type": "FULL_OBJECT"}
    if path not in {"s3 retention", "s3 legal hold"}:
        assert READS[path](cloud).status < 300
    for count in itertools.count(1):
        cloud.run(store_object(cloud, b"public", PUBLIC))
        if not exists:
            cloud.run(cloud.memory.delete_object(object_name(KEY)))
        fired = overwrite_after_read(cloud, count, private)
        try:
            response = repr(READS[path](cloud)).encode()
        except Exception as error:  # A segment that is denied in mid-stream cuts the connection.
            if getattr(error, "code", "") not in {"AccessDenied", "Swift403", "SegmentChanged"}:
                raise
            response = b""
        assert not [leak for leak in LEAKS if leak in response]
        if not fired:
            break
    assert count > 1 or not exists


def s3_write(method, suffix="", headers=None, body=b""):
    return lambda cloud, caller: cloud.s3(method, f"bkt/{KEY}{suffix}", headers, body, caller)


def swift_write(method, headers=None):
    return lambda cloud, caller: cloud.swift(method, f"bkt/{KEY}", headers, who=caller)


def delete_many(version: str):
    body = f"<Delete><Object><Key>{KEY}</Key>{version}</Object></Delete>".encode()
    return lambda cloud, caller: cloud.s3("POST", "bkt?delete", body=body, who=caller)


RETENTION = b"<Mode>GOVERNANCE</Mode><RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate>"
WRITES = {
    "acl": s3_write("PUT", "?acl", {"x-amz-acl": "public-read"}),
    "tagging": s3_write("PUT", "?tagging", body=tagging("open", "yes")),
    "delete tagging": s3_write("DELETE", "?tagging"),
    "retention": s3_write("PUT", "?retention", body=b"<Retention>%s</Retention>" % RETENTION),
    "legal hold": s3_write(
        "PUT", "?legal-hold", body=b"<LegalHold><Status>ON</Status></LegalHold>"
    ),
    "put": s3_write("PUT", body=b"new"),
    "delete": s3_write("DELETE"),
    "delete version": s3_write("DELETE", "?versionId=null"),
    "delete many": delete_many(""),
    "delete many versions": delete_many("<VersionId>null</VersionId>"),
    "swift put": swift_write("PUT"),
    "swift post": swift_write("POST", {"x-object-meta-a": "1"}),
    "swift delete": swift_write("DELETE"),
}


@pytest.mark.parametrize(
    ("path", "rule", "who"),
    [
        ("acl", "acl", "other"),
        *((path, "allow by tag", "other") for path in WRITES),
        *((path, "deny by tag", caller) for path in WRITES for caller in ("owner", "other")),
    ],
)
def test_write_changes_only_a_record_that_was_authorized(cloud, path, rule, who):
    prepare(cloud, rule)
    private = {name: value for name, value in PRIVATE.items() if name not in LOCKED}
    assert WRITES[path](cloud, who).status < 300
    cloud.run(store_object(cloud, b"public", PUBLIC))
    fired = overwrite_after_read(cloud, 1, private)
    reply = WRITES[path](cloud, who)
    assert fired
    assert reply.status == 403 or b"AccessDenied" in reply.body
    stored_object = cloud.run(cloud.memory.get_object(object_name(KEY)))
    assert (stored_object.inline, stored_object.record.attributes) == (b"SECRET", private)


def test_version_request_is_authorized_by_that_versions_tags(cloud):
    cloud.configure({"versioning": "enabled", "s3:object-lock": "{}"})
    headers = {"x-amz-tagging": "open=no", "x-amz-object-lock-legal-hold": "ON"}
    old = cloud.s3("PUT", "bkt/k", headers, b"old").headers["x-amz-version-id"]
    cloud.s3("PUT", "bkt/k", {"x-amz-tagging": "open=yes"}, b"new")
    cloud.set_policy(*RULES["allow by tag"])
    release = b"<LegalHold><Status>OFF</Status></LegalHold>"
    assert cloud.s3("PUT", "bkt/k?legal-hold", body=release, who="other").status == 200
    for method, body in (("GET", b""), ("PUT", release)):
        reply = cloud.s3(method, f"bkt/k?legal-hold&versionId={old}", body=body, who="other")
        assert reply.status == 403


def test_deleting_large_object_with_segments_needs_read_access(cloud):
    """The report names the segments, which is the content of the manifest."""
    cloud.swift("PUT", "hidden")
    cloud.swift("PUT", "hidden/secret-name", body=b"x")
    manifest = json.dumps([{"path": "/hidden/secret-name"}]).encode()
    cloud.swift("PUT", "bkt/slo?multipart-manifest=put", body=manifest)
    cloud.set_policy(allow("s3:DeleteObject"))
    reply = cloud.swift("DELETE", "bkt/slo?multipart-manifest=delete", who="other")
    assert b"403" in reply.body
    assert b"secret-name" not in reply.body
    assert cloud.run(cloud.memory.count_container(OWNER_ACCOUNT, "bkt")).object_count == 1


@pytest.mark.parametrize("api", ["s3", "swift"])
@pytest.mark.parametrize(("who", "method", "reads"), [
    ("owner", "GET", 1), ("owner", "HEAD", 1), ("owner", "PUT", 0), ("", "GET", 1),
])  # fmt: skip
def test_authorization_adds_no_read(cloud, api, who, method, reads):
    cloud.run(store_object(cloud, b"public", PUBLIC))
    fired = overwrite_after_read(cloud, reads + 1, PUBLIC)
    assert getattr(cloud, api)(method, f"bkt/{KEY}", who=who).status < 300
    assert not fired
