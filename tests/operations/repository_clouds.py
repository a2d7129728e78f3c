"""Real clouds that back up to a repository, and the objects that their tests compare."""

from __future__ import annotations

import contextlib
import hashlib
import random
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.running_cloud import BIN, RunningCloud

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


class Harness:
    """An original cloud, its directory repository and its restored copies."""

    def __init__(self, root: Path) -> None:
        self.root, self.key_file, self.repository = root, root / "key", root / "repository"
        self.repository.mkdir()
        self.clouds: list[RunningCloud] = []
        self.original = self.machine("original")

    def machine(self, name: str, **settings: object) -> RunningCloud:
        self.clouds.append(cloud := RunningCloud(self.root / name))
        cloud.configure({"object_port": 0, "api_port": 0, "objectd_count": 1, **settings})
        return cloud

    def start(self, *options: str, **settings: object) -> RunningCloud:
        """Start the original, with the given keys of the `[backup]` table."""
        settings = {"repository": str(self.repository), "interval_hours": 0, **settings}
        self.original.configure({f"backup.{key}": value for key, value in settings.items()})
        self.original.up(*options)
        self.key_file.write_text(self.original.command("backup", "key"))
        return self.original

    @property
    def restore(self) -> tuple[str, ...]:
        """The arguments that restore the cloud."""
        return (
            "backup",
            "restore-cloud",
            f"--repository={self.repository}",
            f"--key-file={self.key_file}",
        )


@contextlib.contextmanager
def running_harness(root: Path) -> Iterator[Harness]:
    harness = Harness(root)
    try:
        yield harness
    finally:
        for cloud in harness.clouds:
            cloud.command("down", check=False)
            shutil.rmtree(cloud.data / "devices", ignore_errors=True)


def failure(cloud: RunningCloud, *arguments: str) -> str:
    """Return the output of a command that must fail with a message."""
    result = cloud.run(BIN / "ringstack", *arguments, "--data", cloud.data, check=False)
    assert result.returncode, result.stdout
    assert "Traceback" not in result.stderr, result.stderr
    return result.stdout + result.stderr


def fill_vault(s3: Any) -> None:
    """Create the bucket `vault`, with pages of versions, locks, and each kind of encryption."""
    body = random.Random(1).randbytes(50_000)
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    for number in range(43):
        s3.put_object(
            Bucket="vault", Key="a/paged", Body=body[: number * 300], Tagging=f"n={number}"
        )
    s3.delete_object(Bucket="vault", Key="a/paged")
    for key, options in 2 * [
        ("a/held", {"ObjectLockLegalHoldStatus": "ON"}),
        ("b/customer", CUSTOMER_KEY),
        ("b/managed", {"ServerSideEncryption": "aws:kms"}),
        ("c/long-headers", {"CacheControl": "x" * 3000, "Metadata": {"long": "y" * 1900}}),
    ]:
        s3.put_object(Bucket="vault", Key=key, Body=body, **options)


def versions_of(s3: Any, bucket: str, prefix: str = "") -> list[Any]:
    """Return everything that a client can read about the versions below a prefix."""
    listing, described = s3.list_object_versions(Bucket=bucket, Prefix=prefix), []
    for row in (*listing.get("Versions", ()), *listing.get("DeleteMarkers", ())):
        if "Size" in row:
            options = CUSTOMER_KEY if "customer" in row["Key"] else {}
            read = s3.get_object(
                Bucket=bucket, Key=row["Key"], VersionId=row["VersionId"], **options
            )
            row.update(read, Body=hashlib.sha256(read["Body"].read()).digest(), ResponseMetadata=0)
        described.append(row | {"Key": row["Key"].removeprefix(prefix)})
    assert described
    return described
