"""Replication to a real MinIO and to a second cloud."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import statistics
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from core.installation import Installation
from sim.chaos.workload import CONTAINER
from sim.commands import check
from tests.api.client_programs import PROGRAMS, TOOLS_DIR
from tests.api.migration.stores import (
    AWKWARD,
    ENABLED,
    Minio,
    Service,
    put_multipart,
    versions,
    wait_until,
)
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud


def replicate(cloud: RunningCloud, bucket: str, *targets: Service) -> None:
    """Replicate a bucket to a new bucket of each target."""
    rules = []
    for number, target in enumerate(targets):
        target.client().create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        target.run(cloud, "replication", "add-target", f"{bucket}-{number}", target.url, bucket)
        rules += [
            ENABLED
            | {
                "Priority": number,
                "Filter": {},
                "Destination": {"Bucket": f"arn:aws:s3:::{bucket}-{number}"},
            }
            | {"DeleteMarkerReplication": ENABLED, "ExistingObjectReplication": ENABLED}
        ]
    s3 = Service.of(cloud).client()
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ENABLED)
    s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration={"Role": "", "Rules": rules})


def wait_for_replicas(cloud: RunningCloud, bucket: str) -> None:
    def is_idle() -> bool:
        report = json.loads(
            cloud.command("replication", "status", bucket, "--json", check=False) or "{}"
        )
        return bool(report) and not any(
            row["waiting"] or row["scanning"] for row in report["destinations"].values()
        )

    wait_until(is_idle)


def check_all_properties(cloud: RunningCloud, bucket: str, target: Service) -> None:
    s3 = Service.of(cloud).client()
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    put_multipart(s3, bucket, "existing")
    replicate(cloud, bucket, target)
    for key in AWKWARD * 2:
        s3.put_object(
            Bucket=bucket,
            Key=key,
            Body=os.urandom(len(key) * 3000),
            Metadata={"a": "b  c"},
            Tagging="t=1",
        )
    s3.put_object(Bucket=bucket, Key="empty", ServerSideEncryption="AES256")
    s3.delete_object(Bucket=bucket, Key="plain")
    wait_for_replicas(cloud, bucket)
    version = {"Bucket": bucket, "Key": "existing"}
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(1)
    s3.delete_object_tagging(Bucket=bucket, Key=AWKWARD[1])
    s3.put_object_retention(**version, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until})
    s3.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
    for key in ("existing", AWKWARD[1]):
        wait_until(
            lambda key=key: s3.head_object(Bucket=bucket, Key=key)["ReplicationStatus"] != "PENDING"
        )
    assert "FAILED" not in cloud.command("replication", "status", bucket, check=False)
    assert versions(target.client(), bucket, times=False, contents=True) == versions(
        s3, bucket, times=False, contents=True
    )


def test_a_private_target_needs_permission(cloud: RunningCloud, second_cloud: RunningCloud) -> None:
    target = Service.of(cloud)
    url = target.url.replace("127.0.0.1", "localhost")
    assert "replication_allow" in target.run(
        cloud, "replication", "add-target", "self", url, "any", status=1
    )
    check_all_properties(second_cloud, "to-ringstack", target)
    assert (
        target.client().head_object(Bucket="to-ringstack", Key="existing")["ReplicationStatus"]
        == "REPLICA"
    )


@pytest.mark.long
def test_minio_catches_up_and_a_rejected_key_fails_alone(
    second_cloud: RunningCloud, minio: Minio
) -> None:
    cloud, s3, bucket = second_cloud, Service.of(second_cloud).client(), "to-minio"
    check_all_properties(cloud, bucket, minio.service)

    def status(key: str) -> str:
        return s3.head_object(Bucket=bucket, Key=key)["ReplicationStatus"]

    lags_s = []
    for _ in range(21):
        s3.put_object(Bucket=bucket, Key="lag", Body=b"x")
        written_s = time.monotonic()
        wait_until(lambda: status("lag") == "COMPLETED")
        lags_s.append(time.monotonic() - written_s)
    print(f"median lag: {statistics.median(lags_s):.3f} s")
    assert statistics.median(lags_s) < 2
    minio._kill_servers()
    for key in ("y" * 300, "later", "/later"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    wait_until(
        lambda: "cannot be reached" in cloud.command("replication", "status", bucket, check=False)
    )
    wait_until(lambda: "bucket_replication_waiting" in cloud.command("metrics", "show"))
    assert status("later") == "PENDING"
    minio.start()
    wait_for_replicas(cloud, bucket)
    assert (status("y" * 300), status("/later"), status("later")) == (
        "FAILED",
        "FAILED",
        "COMPLETED",
    )
    assert "FAILED" in cloud.command("replication", "status", bucket, check=False)


@pytest.mark.long
def test_replicas_equal_the_source_after_kills(
    second_cloud: RunningCloud, minio: Minio, tmp_path: Path
) -> None:
    cloud, targets = RunningCloud(tmp_path / "data"), (minio.service, Service.of(second_cloud))
    cloud.configure(
        {
            "replication_allow": ["127.0.0.0/8"],
            "proxy_count": 2,
            "lifecycle_day_s": check.RULE_DAY_S,
        }
    )
    cloud.up()
    try:
        s3, installation = Service.of(cloud).client(), Installation(cloud.data)
        s3.create_bucket(Bucket=CONTAINER)
        replicate(cloud, CONTAINER, *targets)
        options = check.LinearizabilityOptions(8, 60, 60, ("kill",), 1)
        outcome = asyncio.run(
            check.run_clients([check.endpoints_of(installation)], [installation], options)
        )
        assert check.report(*outcome, as_json=False) == 0

        def summary(service: Service) -> dict:
            """Return each key's ETags in the order of their first arrival, and the current one."""
            return {
                key: (
                    list(dict.fromkeys(row[0] for row in reversed(rows))),
                    rows[0][2] and rows[0][0],
                )
                for (key, kind), rows in versions(service.client(), CONTAINER, times=False).items()
                if kind == "Versions"
            }

        wait_for_replicas(cloud, CONTAINER)
        expected = summary(Service.of(cloud))
        print(sum(len(etags) for etags, _ in expected.values()), "versions")
        for target in targets:
            wait_until(lambda target=target: summary(target) == expected, 60)
    finally:
        cloud.end()


@pytest.mark.long
def test_terraform_applies_and_plans_no_change(cloud: RunningCloud, tmp_path: Path) -> None:
    prefix = tool_install.conda(
        TOOLS_DIR / "terraform-aws", "terraform", "terraform-provider-aws=5"
    )
    shutil.copy(PROGRAMS / "replication.tf", tmp_path)

    def terraform(action: str, *options: str) -> None:
        cloud.run(
            prefix / "bin" / "terraform",
            action,
            "-no-color",
            "-input=false",
            *options,
            cwd=tmp_path,
        )

    terraform("init", f"-plugin-dir={prefix / 'plugins'}")
    terraform("apply", "-auto-approve")
    terraform("plan", "-detailed-exitcode")
    s3 = Service.of(cloud).client()
    s3.put_object(Bucket="terraformed-source", Key="in/a", Body=b"x")
    wait_until(lambda: versions(s3, "terraformed-replica"))
    assert s3.get_object(Bucket="terraformed-replica", Key="in/a")["Body"].read() == b"x"
    terraform("destroy", "-auto-approve")
