"""Bucket replication between two buckets of a simulated cluster, and the headers of imports."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from types import SimpleNamespace

import pytest

from core.auth.issuer import Issuer
from core.aws.caller import AccessKey
from proxy.replication import targets
from proxy.s3.operations.expiration import LifecycleWorker
from proxy.s3.provenance import format_original
from proxy.transfer.replicator import Replicator, Settings
from sim.cluster import SimCluster
from sim.faults import no_faults
from sim.loop import SimLoop
from store.changes import backlog
from store.master_keys import FixedMasterKeys
from tests.unit.proxy.callers import CALLERS, OWNER_ACCOUNT
from tests.unit.proxy.harness import Harness, Reply, allow, completion_body, tagging

MASTERS = FixedMasterKeys(b"m" * 32)
EXISTING = "<ExistingObjectReplication><Status>Enabled</Status></ExistingObjectReplication>"
TAG = "<Tag><Key>a</Key><Value>b</Value></Tag>"
SSE = "x-amz-server-side-encryption"


class ReplicatingHarness(Harness):
    def rebuild_apis(self) -> None:
        self.run(self._start())
        super().rebuild_apis()
        self.changes = self.memory.changes
        self._s3.replicator = Replicator(
            self.env, self.store, self.changes, MASTERS, self.gate, Settings()
        )

    async def _start(self) -> None:
        cluster = SimCluster(asyncio.get_running_loop(), 1, no_faults(), proxies=1, repairing=False)
        cluster.start()
        self.memory = cluster.proxies[0].store
        self.memory._env.wall_us = lambda: self.env.wall_us() + self.elapsed_us

    def settle(self) -> None:
        for _ in range(3):
            self.run(self.changes.flush(600))
            self.elapsed_us += backlog.RETRY_MAX_US
            self.run(self.changes.recover())
        self.run(self.changes.flush(600))

    def versioning(self, bucket: str, status: str = "Enabled") -> Reply:
        body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
        return self.s3("PUT", f"{bucket}?versioning", body=body.encode())

    def replicate(self, *rules: str, bucket="bkt", who="owner") -> Reply:
        markup = "".join(rules or [rule()])
        body = f"<ReplicationConfiguration><Role>r</Role>{markup}</ReplicationConfiguration>"
        return self.s3("PUT", f"{bucket}?replication", body=body.encode(), who=who)

    def history(self, bucket: str) -> list[list[str]]:
        self.settle()
        listing = self.s3("GET", f"{bucket}?versions")
        return [listing.elements(name) for name in ("Key", "ETag", "IsLatest")]

    def status(self, target: str) -> str | None:
        self.settle()
        return self.s3("HEAD", target).headers.get("x-amz-replication-status")


def rule(scope="", markers="Enabled", extra="", to="copy", options="") -> str:
    return (
        f"<Rule><Status>Enabled</Status><Filter>{scope}</Filter>{extra}"
        f"<DeleteMarkerReplication><Status>{markers}</Status></DeleteMarkerReplication>"
        f"<Destination><Bucket>arn:aws:s3:::{to}</Bucket>{options}</Destination></Rule>"
    )


@pytest.fixture
def cloud():
    loop = SimLoop()
    loop._write_to_self = lambda: None  # Handlers leave generators to the garbage collector.
    asyncio.set_event_loop(loop)
    try:
        harness = ReplicatingHarness(SimpleNamespace(run=loop.run_until_complete))
        harness.s3("PUT", "copy")
        assert harness.versioning("bkt").status == harness.versioning("copy").status == 200
        yield harness
        assert not loop.failures
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)


def test_writes_of_both_apis_are_replicated(cloud) -> None:
    assert cloud.replicate().status == 200
    cloud.s3("PUT", "bkt/a", {SSE: "AES256", "x-amz-meta-m": "1"}, b"secret")
    cloud.swift("PUT", "bkt/b", body=b"swift" * 5000)
    cloud.s3("PUT", "bkt/c", {"x-amz-copy-source": "bkt/b"})
    cloud.swift("DELETE", "bkt/b")
    upload = cloud.start_upload("d")
    cloud.s3(
        "POST",
        upload,
        body=completion_body(cloud.s3("PUT", f"{upload}&partNumber=1", body=b"part")),
    )
    assert cloud.history("copy") == cloud.history("bkt")
    assert (cloud.status("bkt/a"), cloud.status("copy/a")) == ("COMPLETED", "REPLICA")
    replica = cloud.s3("GET", "copy/a")
    assert (replica.body, replica.headers[SSE], replica.headers["x-amz-meta-m"]) == (
        b"secret",
        "AES256",
        "1",
    )
    cloud.s3("PUT", "bkt/a?tagging", body=tagging("a", "b"))
    assert cloud.history("copy") == cloud.history("bkt")
    assert cloud.s3("GET", "copy/a?tagging").elements("Value") == ["b"]
    cloud.swift("POST", "bkt/a", {"x-object-meta-m": "2"})
    cloud.settle()
    assert cloud.s3("HEAD", "copy/a").headers["x-amz-meta-m"] == "2"


def test_filters_select_versions_and_removals_stay_local(cloud) -> None:
    cloud.s3("PUT", "bkt/in/old", {"x-amz-tagging": "a=b"})
    cloud.replicate(rule(f"<And><Prefix>in/</Prefix>{TAG}</And>", "Disabled"))
    for key, tags in (("out", "a=b"), ("in/other", "a=c"), ("in/yes", "a=b")):
        version = cloud.s3("PUT", f"bkt/{key}", {"x-amz-tagging": tags}).headers["x-amz-version-id"]
    assert cloud.status("bkt/out") is None
    cloud.s3("DELETE", "bkt/in/yes")
    cloud.s3("DELETE", f"bkt/in/yes?versionId={version}")
    assert cloud.history("copy")[0] == ["in/yes"]


def test_existing_versions_precede_new_ones(cloud) -> None:
    for number in range(45):
        cloud.s3("PUT", f"bkt/{'ab'[number > 42]}", body=b"%d" % number)
    cloud.replicate(rule(extra=EXISTING))
    cloud.s3("PUT", "bkt/a", body=b"new")
    assert cloud.history("copy") == cloud.history("bkt")


@pytest.mark.parametrize("limit", ["ACCOUNT_CHANGES_MAX", "PAGES_MAX", "FAILURES_MAX"])
def test_a_scan_replaces_the_changes_that_a_long_outage_drops(cloud, monkeypatch, limit) -> None:
    cloud.replicate()
    cloud.versioning("copy", "Suspended")
    with monkeypatch.context() as patch:
        patch.setattr(backlog, limit, 1)
        patch.setattr("proxy.transfer.replicator.SCAN_BACKLOG_MAX", 0)
        patch.setattr("store.changes.backlog_store.PAGE_CHANGES", 2)
        for number in range(12):
            assert cloud.s3("PUT", f"bkt/{number}", body=b"x").status == 200
        cloud.elapsed_us += backlog.RETENTION_US
        assert cloud.status("bkt/0") == "PENDING"
        assert (
            any(status.position for status in cloud.run(cloud.changes.backlogs.statuses()))
            or limit == "FAILURES_MAX"
        )
    cloud.versioning("copy")
    assert cloud.history("copy") == cloud.history("bkt")


def test_a_key_that_keeps_failing_holds_back_no_other(cloud) -> None:
    cloud.replicate()
    cloud.swift("POST", "copy", {"x-container-meta-quota-bytes": "100"})
    cloud.s3("PUT", "bkt/large", body=bytes(200))
    assert cloud.status("bkt/large") == "PENDING"
    cloud.s3("PUT", "bkt/small", body=b"x")
    assert cloud.status("bkt/small") == "COMPLETED"
    cloud.swift("POST", "copy", {"x-container-meta-quota-bytes": "1000"})
    assert cloud.status("bkt/large") == "COMPLETED"


def test_a_scan_never_makes_an_older_version_current(cloud) -> None:
    for key in ("deleted", "unreadable"):
        cloud.s3("PUT", f"bkt/{key}", body=b"old")
    cloud.replicate()
    cloud.s3("DELETE", "bkt/deleted")
    cloud.swift("PUT", "bkt_segments")
    cloud.swift("PUT", "bkt_segments/1", body=b"new")
    cloud.swift("PUT", "bkt/unreadable?multipart-manifest=put", body=b'[{"path":"bkt_segments/1"}]')
    cloud.swift("PUT", "bkt/once", {"x-symlink-target": "a/b"})
    cloud.s3("PUT", "bkt/once")
    before = cloud.history("copy")
    assert before[0] == ["deleted", "once", "unreadable"]
    cloud.swift("DELETE", "bkt_segments/1")
    cloud.replicate(rule(markers="Disabled", extra=EXISTING))
    assert cloud.history("copy") == before


def test_lifecycle_rules_wait_for_pending_versions(cloud) -> None:
    days = "<NoncurrentDays>1</NoncurrentDays>"
    action = f"<NoncurrentVersionExpiration>{days}</NoncurrentVersionExpiration>"
    markup = f"<Rule><Status>Enabled</Status><Filter/>{action}</Rule>"
    cloud.s3(
        "PUT",
        "bkt?lifecycle",
        body=f"<LifecycleConfiguration>{markup}</LifecycleConfiguration>".encode(),
    )
    cloud.replicate()
    cloud.versioning("copy", "Suspended")
    for body in (b"1", b"2"):
        cloud.s3("PUT", "bkt/a", body=body)
    for weeks, remaining in ((2, 2), (4, 1)):
        cloud.run(
            LifecycleWorker(cloud.env, cloud.memory).run_pass(
                cloud.env.wall_us() + weeks * 604_800 * 10**6
            )
        )
        cloud.versioning("copy")
        assert (len(cloud.history("bkt")[0]), len(cloud.history("copy")[0])) == (remaining, 2)


def test_a_loop_ends(cloud) -> None:
    cloud.replicate()
    cloud.replicate(rule(to="bkt", extra=EXISTING), bucket="copy")
    cloud.s3("PUT", "bkt/a")
    cloud.s3("DELETE", "bkt/a")
    cloud.s3("PUT", "copy/b")
    assert cloud.history("bkt")[0] == cloud.history("copy")[0] == ["a", "a", "b"]


def test_unreadable_versions_fail_alone(cloud) -> None:
    cloud.replicate()
    key, cloud.tls_version = b"k" * 32, "1.3"
    customer = {
        f"{SSE}-customer-algorithm": "AES256",
        f"{SSE}-customer-key": base64.b64encode(key).decode(),
        f"{SSE}-customer-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }
    assert cloud.s3("PUT", "bkt/customer", customer, b"x").status == 200
    for container in ("private", "bkt_segments"):
        cloud.swift("PUT", container)
        cloud.swift("PUT", f"{container}/large/1", body=container.encode())
    cloud.swift("PUT", "bkt/link", {"x-symlink-target": "private/large/1"})
    cloud.swift("PUT", "bkt/thief", {"x-object-manifest": "private/large"})
    cloud.swift("PUT", "bkt/neighbour", {"x-object-manifest": "bkt_segments/large"})
    cloud.swift("PUT", "bkt/large", {"x-object-manifest": "bkt_segments/large/"})
    assert cloud.history("copy")[0] == ["large"]
    assert cloud.s3("GET", "copy/large").body == b"bkt_segments"
    assert cloud.status("bkt/link") == "FAILED"
    assert b"'customer': an SSE-C" in cloud.s3("GET", "?replicationTargets&bucket=bkt").body


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        (rule(to="bkt"), "InvalidRequest"),
        (rule(to="missing"), "InvalidRequest"),
        (rule(to="a/b"), "InvalidArgument"),
        (rule() * 2, "InvalidRequest"),
        (rule(TAG), "InvalidRequest"),
        (rule(TAG * 2, "Disabled"), "MalformedXML"),
        (rule(extra="<DeleteReplication/>"), "MalformedXML"),
        (rule(options="<StorageClass>GLACIER</StorageClass>"), "InvalidStorageClass"),
        (rule(options="<Account>1</Account>"), "NotImplemented"),
    ],
    ids=lambda value: value[:20],
)
def test_invalid_configurations_are_rejected(cloud, rules: str, code: str) -> None:
    cloud.allows_server_errors = True
    assert cloud.replicate(rules).elements("Code") == [code]


def test_versioning_stays_enabled(cloud) -> None:
    cloud.replicate()
    assert cloud.versioning("bkt", "Suspended").status == 409
    assert cloud.swift("POST", "bkt", {"x-versions-enabled": "false"}).status == 409
    cloud.s3("DELETE", "bkt?replication")
    assert cloud.versioning("bkt", "Suspended").status == 200
    assert cloud.replicate().status == 400


def test_an_iam_user_neither_sets_up_nor_evades_replication(cloud) -> None:
    cloud.add_iam_user("app", allow(["s3:Put*", "s3:Delete*"]) | {"Resource": "*"})
    assert cloud.replicate(who="app").status == 403
    for method in ("GET", "PUT", "DELETE"):
        for who in ("app", ""):
            assert cloud.s3(method, "?replicationTargets&id=far", who=who).status == 403
        assert cloud.s3(method, "bkt/a", {"x-ringstack-replica": "true"}, who="app").status == 403


def test_a_target_hides_its_keys_and_ends_with_its_creator(cloud) -> None:
    request = targets.TargetRequest(
        url="http://far", bucket="b", access_key="HIDDEN", secret_key="HIDDEN"
    )
    sealed = targets.seal(
        request, OWNER_ACCOUNT, Issuer("own", "gone"), MASTERS.current(), bytes(16)
    )
    cloud.run(cloud.store.update_account(OWNER_ACCOUNT, {f"{targets.PREFIX}far": sealed}))
    cloud.gate.ended.add("gone")
    cloud.replicate(rule(to="far"))
    cloud.s3("PUT", "bkt/a")
    assert cloud.status("bkt/a") == "PENDING"
    report = cloud.s3("GET", "?replicationTargets&bucket=bkt").body.decode()
    assert "has left the project" in report
    assert "HIDDEN" not in report + sealed
    assert "far" not in str(cloud.swift("HEAD", "").headers)


def test_only_an_administrator_imports_and_a_repetition_adds_nothing(cloud) -> None:
    cloud.gate.keys["KEYadmin"] = AccessKey("secret", CALLERS["owner"]._replace(admin=True))
    newest = None
    for method, second, nonce, etag in (
        ("PUT", 9, "", "a-2"),
        ("DELETE", 5, "a" * 12, ""),
        ("PUT", 5, "0" * 12, "b"),
    ):
        headers = {"x-ringstack-original": format_original(second * 10**6, nonce, etag, newest)}
        assert cloud.s3(method, "bkt/a", headers).status == 403
        newest = (
            cloud.s3(method, "bkt/a", headers, who="admin").headers.get("x-amz-version-id", "null"),
            etag,
        )
        assert cloud.s3(method, "bkt/a", headers, who="admin").status == 412
    listing = cloud.s3("GET", "bkt?versions")
    assert listing.elements("LastModified") == [
        f"1970-01-01T00:00:0{second}.000Z" for second in (5, 5, 9)
    ]
    assert listing.elements("ETag") == ["&quot;b&quot;", "&quot;a-2&quot;"]
    assert listing.elements("VersionId")[2] == "null"
