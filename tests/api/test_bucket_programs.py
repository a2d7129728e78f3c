"""Tests of S3 tools with versioning, locks, lifecycle, access and encryption."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path

import boto3
import pytest
from boto3.s3.transfer import TransferConfig

from tests.api.client_programs import PROGRAMS, TOOLS_DIR
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud, differences
from tests.system.swift import Swift

MC = "github.com/minio/mc@v0.0.0-20250313080218-cf909e1063a9"
GO_RELEASE = "go1.21.13"  # The last Go release that these two programs run with.
TERRAFORM = "github.com/hashicorp/terraform@v0.11.15"
TERRAFORM_PROVIDER = "github.com/terraform-providers/terraform-provider-aws@v1.60.0"

pytestmark = [pytest.mark.slow, pytest.mark.long]


class MinioClient:
    """MinIO's client, with this cloud configured as the alias `ring`."""

    def __init__(self, cloud: RunningCloud) -> None:
        self._program = tool_install.go(TOOLS_DIR, MC)
        env = cloud.env
        keys = f"{env['AWS_ACCESS_KEY_ID']}:{env['AWS_SECRET_ACCESS_KEY']}"
        cloud.env["MC_HOST_ring"] = env["AWS_ENDPOINT_URL"].replace("//", f"//{keys}@")
        self._cloud = cloud

    def __call__(self, *arguments: str | Path) -> str:
        return self._cloud.run(self._program, "--no-color", *arguments).stdout

    def refused(self, *arguments: str | Path) -> str:
        """Run a command that must fail, and return its output."""
        result = self._cloud.run(self._program, "--no-color", *arguments, check=False)
        assert result.returncode != 0, result.stdout
        return result.stdout + result.stderr


def test_mc_manages_a_bucket(cloud: RunningCloud, small_tree: Path, tmp_path: Path) -> None:
    """Covers version, retention, legalhold, ilm, anonymous, encrypt, tag, mirror, undo."""
    mc = MinioClient(cloud)
    mc("mb", "--with-lock", "ring/mc-locked")
    assert "versioning is enabled" in mc("version", "info", "ring/mc-locked")
    path = tmp_path / "one"
    for text in ("first", "second"):
        path.write_text(text)
        mc("cp", path, "ring/mc-locked/one")
    versions = [
        json.loads(line) for line in mc("ls", "--json", "--versions", "ring/mc-locked").splitlines()
    ]
    assert len(versions) == 2
    old = ("--version-id", versions[1]["versionId"])
    assert mc("cat", *old, "ring/mc-locked/one") == "first"
    mc("retention", "set", *old, "governance", "1d", "ring/mc-locked/one")
    assert "GOVERNANCE" in mc("retention", "info", *old, "ring/mc-locked/one")
    mc("legalhold", "set", *old, "ring/mc-locked/one")
    assert "ON" in mc("legalhold", "info", *old, "ring/mc-locked/one")
    mc.refused("rm", *old, "ring/mc-locked/one")
    mc("rm", "ring/mc-locked/one")
    mc.refused("stat", "ring/mc-locked/one")
    mc("undo", "ring/mc-locked/one")
    assert mc("cat", "ring/mc-locked/one") == "second"
    mc("legalhold", "clear", *old, "ring/mc-locked/one")
    mc("rm", "--recursive", "--versions", "--force", "--bypass", "ring/mc-locked")
    mc("rb", "ring/mc-locked")

    mc("mb", "ring/managed")
    mc("ilm", "rule", "add", "--prefix", "old/", "--expire-days", "3", "ring/managed")
    assert json.loads(mc("ilm", "rule", "export", "ring/managed"))["Rules"][0]["Expiration"] == {
        "Days": 3
    }
    mc("encrypt", "set", "sse-s3", "ring/managed")
    assert "sse-s3" in mc("encrypt", "info", "ring/managed").lower()
    mc("tag", "set", "ring/managed", "team=shop")
    assert "shop" in mc("tag", "list", "ring/managed")
    mc("anonymous", "set", "download", "ring/managed/public")
    mc("cp", path, "ring/managed/public/one")
    with urllib.request.urlopen(f"{cloud.env['AWS_ENDPOINT_URL']}/managed/public/one") as response:
        assert response.read() == b"second"
    mc("mirror", small_tree, "ring/managed/tree")
    mc("mirror", "ring/managed/tree", tmp_path / "back")
    assert differences(small_tree, tmp_path / "back") == []
    assert mc("diff", small_tree, "ring/managed/tree") == ""
    path.write_text("in two parts\n" * 1_400_000)
    mc("cp", "--checksum", "CRC32C", path, "ring/managed/large")
    assert mc("cat", "ring/managed/large") == path.read_text()


def test_go_sdk_bucket_features(cloud: RunningCloud) -> None:
    """Covers versions, locks, lifecycle, encryption, transfers and signed URLs."""
    program = TOOLS_DIR / "go-sdk"
    # Clients run in an empty environment, without this machine's proxy settings and Go caches.
    tool_install.run(
        tool_install.program("go", "go-nocgo"), "build", "-C", PROGRAMS / "go", "-o", program, "."
    )
    cloud.run(program, "go-sdk")


def test_javascript_sdk_bucket_features(cloud: RunningCloud) -> None:
    """Covers the Go test's features, plus streams of unknown length, CORS and forms."""
    tool_install.program("npm", "nodejs")
    directory = TOOLS_DIR / "javascript"
    shutil.copytree(PROGRAMS / "javascript", directory, dirs_exist_ok=True)
    with tool_install.install_lock():
        options = ("--no-package-lock", "--no-audit", "--no-fund", "--silent")
        tool_install.run("npm", "install", "--prefix", directory, *options)
    cloud.run("node", directory / "bucket.mjs", "javascript-sdk")


def test_java_client_uploads_while_offering_http2(cloud: RunningCloud) -> None:
    """Java offers an HTTP/2 upgrade with every body.

    The test covers known and unknown lengths, with and without `Expect: 100-continue`.
    """
    tool_install.debian(lambda: set() if shutil.which("javac") else {"default-jdk-headless"})
    with Swift(cloud) as swift:
        assert swift.put("java") == 201
        cloud.run("java", PROGRAMS / "java" / "Store.java", f"{swift.url}/java", swift.token)


def test_curl_uploads_while_offering_http2(cloud: RunningCloud, tmp_path: Path) -> None:
    """Covers both Content-Length and chunked bodies."""
    tool_install.debian(lambda: set() if shutil.which("curl") else {"curl"})
    env = cloud.env
    keys = f"{env['AWS_ACCESS_KEY_ID']}:{env['AWS_SECRET_ACCESS_KEY']}"
    curl = ("curl", "--http2", "--fail-with-body", "--no-progress-meter", "--user", keys)
    signed = (*curl, "--aws-sigv4", f"aws:amz:{env['AWS_REGION']}:s3")
    signed_head = (*signed, "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
    bucket = f"{env['AWS_ENDPOINT_URL']}/curled"
    url = f"{bucket}/n%C3%A4me/a%20b%2Bc"
    cloud.run(*signed_head, "--request", "PUT", bucket)
    source, downloaded = tmp_path / "source", tmp_path / "back"
    for size in (5, 9 << 20):
        for framing in ((), ("--header", "Transfer-Encoding: chunked")):
            source.write_bytes(os.urandom(size))
            cloud.run(*signed_head, *framing, "--upload-file", source, url)
            cloud.run(*signed_head, "--output", downloaded, url)
            assert downloaded.read_bytes() == source.read_bytes()


def test_terraform_bucket_has_no_drift(cloud: RunningCloud, tmp_path: Path) -> None:
    """A second plan is empty, a changed variable applies, and destroy leaves nothing."""
    program, provider = (
        tool_install.go(TOOLS_DIR, module, GO_RELEASE) for module in (TERRAFORM, TERRAFORM_PROVIDER)
    )
    shutil.copy(PROGRAMS / "bucket.tf", tmp_path)
    cloud.env["TF_VAR_endpoint"] = cloud.env["AWS_ENDPOINT_URL"]

    def terraform(action: str, days: int, *options: str) -> subprocess.CompletedProcess[str]:
        flags = ("-no-color", "-input=false", f"-var=days={days}", *options)
        return cloud.run(program, action, *flags, cwd=tmp_path, check=False)

    cloud.run(program, "init", "-input=false", f"-plugin-dir={provider.parent}", cwd=tmp_path)
    for days in (30, 60):
        result = terraform("apply", days, "-auto-approve")
        assert result.returncode == 0, result.stdout + result.stderr
        result = terraform("plan", days, "-detailed-exitcode")
        # Exit code 2 means that changes are pending.
        assert result.returncode == 0, result.stdout + result.stderr
        url = f"{cloud.env['AWS_ENDPOINT_URL']}/terraformed/public/index.html"
        with urllib.request.urlopen(url) as response:
            assert response.read() == f"a page for {days} days".encode()
    result = terraform("destroy", 60, "-auto-approve")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "terraformed" not in cloud.run("aws", "s3", "ls").stdout


def test_boto3_multipart_transfers(cloud: RunningCloud, tmp_path: Path) -> None:
    """Covers multithreaded upload, copy and download, with and without SSE-C."""
    env = cloud.env
    s3 = boto3.client(
        "s3",
        endpoint_url=env["AWS_ENDPOINT_URL"],
        region_name=env["AWS_REGION"],
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
    )
    s3.create_bucket(Bucket="transfers")
    source = tmp_path / "source"
    source.write_bytes(bytes(range(251)) * 90_000)
    parts = TransferConfig(multipart_threshold=6 << 20, multipart_chunksize=6 << 20)
    customer_key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "0123456789abcdef" * 2}
    copy_source_key = {f"CopySource{name}": value for name, value in customer_key.items()}
    for sse_args, copy_args in (({}, {}), (customer_key, customer_key | copy_source_key)):
        transferred: list[int] = []
        extra_args = {"Metadata": {"colour": "green"}, **sse_args}
        s3.upload_file(str(source), "transfers", "up", extra_args, transferred.append, parts)
        assert sum(transferred) == source.stat().st_size
        copy_source = {"Bucket": "transfers", "Key": "up"}
        s3.copy(copy_source, "transfers", "copy", copy_args, Config=parts)
        head = s3.head_object(Bucket="transfers", Key="copy", **sse_args)
        assert head["ETag"].endswith('-4"')
        with (tmp_path / "back").open("wb") as downloaded:
            s3.download_fileobj("transfers", "copy", downloaded, sse_args, Config=parts)
        assert (tmp_path / "back").read_bytes() == source.read_bytes()
    s3.close()


def test_rclone_preserves_metadata(cloud: RunningCloud, tmp_path: Path) -> None:
    """Times, modes and user metadata survive both upload and download."""
    env = cloud.env
    cloud.env |= {
        "RCLONE_CONFIG_RING_TYPE": "s3",
        "RCLONE_CONFIG_RING_PROVIDER": "Other",
        "RCLONE_CONFIG_RING_ENV_AUTH": "true",
        "RCLONE_CONFIG_RING_ENDPOINT": env["AWS_ENDPOINT_URL"],
    }
    source, downloaded = tmp_path / "source", tmp_path / "back"
    source.mkdir()
    (source / "one").write_text("one")
    (source / "one").chmod(0o640)
    os.utime(source / "one", (1_000_000_000, 1_234_567_890.5))
    cloud.run(
        "rclone",
        "copy",
        "--metadata",
        "--metadata-set",
        "colour=green",
        source,
        "ring:rclone-metadata",
    )
    object_args = ("--bucket", "rclone-metadata", "--key", "one")
    head = json.loads(cloud.run("aws", "s3api", "head-object", *object_args).stdout)
    assert head["Metadata"]["colour"] == "green"
    cloud.run("rclone", "copy", "--metadata", "ring:rclone-metadata", downloaded)
    stat_result = (downloaded / "one").stat()
    assert (stat_result.st_mode & 0o777, stat_result.st_mtime) == (0o640, 1_234_567_890.5)


def test_s3fs_mounts_bucket_as_file_system(cloud: RunningCloud, tmp_path: Path) -> None:
    """A tree is copied, renamed and modified in place through the mount."""
    if not Path("/dev/fuse").exists():
        pytest.skip("no /dev/fuse on this machine")
    tool_install.debian(lambda: set() if shutil.which("s3fs") else {"s3fs"})
    cloud.run("aws", "s3", "mb", "s3://mounted")
    mount_point = tmp_path / "place"
    mount_point.mkdir()
    url = f"url={cloud.env['AWS_ENDPOINT_URL']}"
    cloud.run("s3fs", "mounted", mount_point, "-o", url, "-o", "use_path_request_style")
    try:
        shutil.copytree(PROGRAMS, mount_point / "tree")
        (mount_point / "tree").rename(mount_point / "renamed")
        with (mount_point / "renamed" / "bucket.tf").open("r+b") as file:
            file.seek(2)
            file.write(b"CHANGED")
        os.truncate(mount_point / "renamed" / "javascript" / "bucket.mjs", 100)
        (mount_point / "large").write_bytes(bytes(range(256)) * 100_000)
    finally:
        cloud.run("umount", mount_point)
    downloaded = tmp_path / "back"
    cloud.run("aws", "s3", "sync", "s3://mounted", downloaded, "--only-show-errors")
    assert (downloaded / "large").read_bytes() == bytes(range(256)) * 100_000
    changed = {"bucket.tf", "javascript/bucket.mjs"}
    assert set(differences(PROGRAMS, downloaded / "renamed")) == changed
    assert (downloaded / "renamed" / "bucket.tf").read_bytes()[:14] == b"# CHANGED" + (
        PROGRAMS / "bucket.tf"
    ).read_bytes()[9:14]
    assert (downloaded / "renamed" / "javascript" / "bucket.mjs").stat().st_size == 100


def test_stolen_keys_cannot_destroy_locked_backups(cloud: RunningCloud, tmp_path: Path) -> None:
    """A restic repository in an object-locked bucket is recoverable after deletion."""
    tool_install.debian(lambda: set() if shutil.which("restic") else {"restic"})
    bucket = ("--bucket", "backups")
    cloud.run("aws", "s3api", "create-bucket", *bucket, "--object-lock-enabled-for-bucket")
    lock = {
        "ObjectLockEnabled": "Enabled",
        "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}},
    }
    cloud.run(
        "aws",
        "s3api",
        "put-object-lock-configuration",
        *bucket,
        "--object-lock-configuration",
        json.dumps(lock),
    )
    cloud.env["RESTIC_PASSWORD"] = "a test's password"
    repository = ("restic", "--repo", f"s3:{cloud.env['AWS_ENDPOINT_URL']}/backups")
    source = tmp_path / "source"
    shutil.copytree(PROGRAMS, source)
    cloud.run(*repository, "init")
    cloud.run(*repository, "backup", source)
    cloud.run("aws", "s3", "rm", "--recursive", "s3://backups", "--only-show-errors")
    assert cloud.run(*repository, "snapshots", check=False).returncode != 0
    listed = json.loads(cloud.run("aws", "s3api", "list-object-versions", *bucket).stdout)
    for version in listed["Versions"]:
        version_args = ("--key", version["Key"], "--version-id", version["VersionId"])
        result = cloud.run(
            "aws",
            "s3api",
            "delete-object",
            *bucket,
            *version_args,
            "--bypass-governance-retention",
            check=False,
        )
        assert "AccessDenied" in result.stderr
    for marker in listed["DeleteMarkers"]:
        version_args = ("--key", marker["Key"], "--version-id", marker["VersionId"])
        cloud.run("aws", "s3api", "delete-object", *bucket, *version_args)
    # Restic's deleted lock files were restored too.
    cloud.run(*repository, "unlock", "--remove-all")
    cloud.run(*repository, "check", "--read-data")
    cloud.run(*repository, "restore", "latest", "--target", tmp_path / "back")
    assert differences(source, tmp_path / "back" / source.relative_to("/")) == []
