"""Other S3 services for imports and replicas, and the comparison of two buckets."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import boto3
from botocore.config import Config

from bench.peers.s3 import MinioPeer
from tests.support import load_clock, tool_install
from tests.support.running_cloud import BIN, RunningCloud

AWKWARD = (
    "plain",
    "a b+c",
    "100%25&x=?#",
    "ü/日本語/😀",
    "q\"'<>",
    "dot./.x/~",
    "x" * 200,
    "[*]{$};,:@",
)
ENABLED = {"Status": "Enabled"}


class Service(NamedTuple):
    """The address and the credentials of an S3 service."""

    url: str
    access_key: str
    secret_key: str
    ca: str | None = None

    @classmethod
    def of(cls, cloud: RunningCloud) -> Service:
        names = "ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "CA_BUNDLE"
        return cls(*(cloud.env.get(f"AWS_{name}") for name in names))

    def client(self) -> Any:
        config = Config(
            s3={"addressing_style": "path"}, request_checksum_calculation="when_required"
        )
        return boto3.client(
            "s3",
            "us-east-1",
            endpoint_url=self.url,
            aws_access_key_id=self.access_key,
            aws_secret_access_key=self.secret_key,
            verify=self.ca,
            config=config,
        )

    def command(self, cloud: RunningCloud, *arguments: str | Path) -> subprocess.Popen[str]:
        """Start a `ringstack` command that has this service as its source or target."""
        keys = {"ACCESS_KEY": self.access_key, "SECRET_KEY": self.secret_key}
        variables = {f"{side}_{name}": keys[name] for side in ("SOURCE", "TARGET") for name in keys}
        ca = ["--ca", self.ca] if self.ca else []
        return subprocess.Popen(
            [*cloud.inside, BIN / "ringstack", *arguments, *ca, "--data", cloud.data],
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, cloud: RunningCloud, *arguments: str | Path, status: int = 0) -> str:
        with self.command(cloud, *arguments) as process:
            output = process.communicate()[0]
        assert process.returncode == status, output[-5000:]
        assert "Traceback" not in output, output
        return output

    def import_into(self, cloud: RunningCloud, *arguments: str | Path, status: int = 0) -> str:
        return self.run(cloud, "import", "s3", self.url, *arguments, status=status)


class Minio(MinioPeer):
    """MinIO on one drive, with its administration client."""

    def __init__(self, directory: Path) -> None:
        tool_install.program(self.program, self.package)
        super().__init__(directory)
        self.service = Service(self.url, self.access_key, self.secret_key)

    def start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        variables = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_KMS_SECRET_KEY": f"old-key:{'A' * 43}=",
            "MINIO_SCANNER_SPEED": "slowest",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        self._spawn(
            "server", "--address", f"{self.listen}:{self.port}", "drive", variables=variables
        )
        self._wait_for_port(self.port)

    def mc(self, *arguments: str | Path) -> None:
        program = tool_install.conda(tool_install.PROGRAMS / "mc", "minio-client") / "bin" / "mc"
        alias = self.url.replace("//", f"//{self.access_key}:{self.secret_key}@")
        environment = self._environment() | {"MC_HOST_m": alias}
        subprocess.run([program, *arguments], env=environment, cwd=self.directory, check=True)

    def policy_file(self, *statements: dict) -> Path:
        path = self.directory / "policy.json"
        path.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        return path

    def add_user(self, name: str, *statements: dict) -> None:
        self.mc("admin", "user", "add", "m", name, f"{name}-secret")
        self.mc("admin", "policy", "create", "m", name, self.policy_file(*statements))
        self.mc("admin", "policy", "attach", "m", name, "--user", name)

    def export(self) -> Path:
        self.mc("admin", "cluster", "iam", "export", "m")
        return self.directory / "m-iam-info.zip"


def statement(effect: str, action: str, *paths: str, **members: object) -> dict:
    """Return a policy statement for blank-separated actions."""
    actions, arns = (
        [f"s3:{name}" for name in action.split()],
        [f"arn:aws:s3:::{path}" for path in paths],
    )
    return {"Effect": effect, "Action": actions, "Resource": arns, **members}


def versions(
    s3: Any, bucket: str, *, times: bool = True, contents: bool = False
) -> dict[tuple[str, str], list]:
    """Return the versions and the delete markers of each key, newest first."""
    histories: dict[tuple[str, str], list] = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for kind in ("Versions", "DeleteMarkers"):
            for row in page.get(kind, ()):
                entry = [row.get("ETag"), row.get("Size"), row["IsLatest"]]
                entry += [int(row["LastModified"].timestamp()), row["VersionId"] == "null"] * times
                if contents and kind == "Versions":
                    entry += _contents(
                        s3, Bucket=bucket, Key=row["Key"], VersionId=row["VersionId"]
                    )
                histories.setdefault((row["Key"], kind), []).append(entry)
    return histories


def _contents(s3: Any, **version: str) -> list:
    response = s3.get_object(**version)
    names = (
        "ContentType",
        "CacheControl",
        "ContentEncoding",
        "ObjectLockMode",
        "ObjectLockRetainUntilDate",
    )
    return [
        hash(response["Body"].read()),
        *map(response.get, names),
        response.get("ServerSideEncryption"),
        response.get("ObjectLockLegalHoldStatus") == "ON",
        {name.lower(): value for name, value in response["Metadata"].items()},
        {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**version)["TagSet"]},
    ]


def put_multipart(s3: Any, bucket: str, key: str, **options: str) -> None:
    """Store an object whose parts have different sizes."""
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **options)["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=os.urandom(size))["ETag"],
        }
        for number, size in enumerate((6_000_000, 5_500_000, 7), 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def wait_until(condition: Callable[[], object], timeout_s: float = 300) -> None:
    """Poll a condition."""
    deadline = load_clock.now_s() + timeout_s
    while not condition():
        assert load_clock.now_s() < deadline
        threading.Event().wait(0.02)
