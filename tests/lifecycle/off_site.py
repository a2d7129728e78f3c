"""A MinIO outside the cloud, and the write load during a backup to it."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3

from bench.peers.s3 import MinioPeer
from sim.chaos.network import HUB_ADDRESS

BUCKETS = ("load-even", "load-odd")


@contextlib.contextmanager
def off_site_repository(directory: Path) -> Iterator[tuple[str, ...]]:
    """Provide a bucket under object lock, and yield the arguments for `ringstack config set`.

    MinIO serves plain HTTP, so the packet capture also checks the encryption of the backup.
    """
    minio = MinioPeer(directory)
    minio.listen = ""  # All addresses of the clients' network namespace.
    with minio:
        session = boto3.Session(minio.access_key, minio.secret_key, region_name="us-east-1")
        s3 = session.client("s3", endpoint_url=minio.url)
        s3.create_bucket(Bucket="backups", ObjectLockEnabledForBucket=True)
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
        s3.put_object_lock_configuration(
            Bucket="backups", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )
        yield (
            *("backup.repository", f"http://{HUB_ADDRESS}:{minio.port}/backups/cloud"),
            *("backup.s3_access_key", minio.access_key, "backup.s3_secret_key", minio.secret_key),
        )


@contextlib.contextmanager
def write_load(s3: Any) -> Iterator[None]:
    """Write a counter to two buckets in turn, for the duration of the block."""
    stop, numbers = threading.Event(), itertools.count()

    def write() -> None:
        number = next(numbers)
        s3.put_object(Bucket=BUCKETS[number % 2], Key="counter", Body=b"%50000d" % number)

    def write_until_stopped() -> None:
        while not stop.is_set():
            write()

    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
        write()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write_until_stopped)
        try:
            yield
        finally:
            stop.set()
        writer.result()


def check_one_moment(s3: Any) -> None:
    """Assert that the restored counters of `write_load` are from the same moment."""
    even, odd = (int(s3.get_object(Bucket=name, Key="counter")["Body"].read()) for name in BUCKETS)
    assert abs(even - odd) == 1
