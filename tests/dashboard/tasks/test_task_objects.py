"""Browser tests of daily work with buckets and objects, checked through S3 and Swift."""

from __future__ import annotations

import os
import re
import zipfile
from typing import Any
from urllib.request import urlopen

import pytest

from ringstack.dashboard.pages.storage.object_move import MOVE_BATCH_SIZE
from ringstack.dashboard.pages.storage.zip_download import RANGE_BYTES
from tests.dashboard.browser import origin_of
from tests.dashboard.cloud_resources import CloudResources, create_empty_objects
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


def open_bucket(page: Any, cloud: RunningCloud, path: str) -> None:
    page.goto(f"{origin_of(cloud)}/console/bucket/{path}")


def press(page: Any, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def keys_of(resources: CloudResources, bucket: str) -> list[str]:
    return [
        entry["Key"] for entry in resources.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
    ]


def run_command(page: Any, cloud: RunningCloud, tab_name: str, name: str = "") -> str:
    """Run a displayed command with `name` in place of its placeholder, and return its output."""
    tab = page.locator(".cmd label").get_by_text(tab_name, exact=True)
    tab.click()
    command = tab.locator("xpath=../..").locator("pre:visible").inner_text()
    return cloud.run("bash", "-ec", re.sub("<[A-Z]+>", name, command)).stdout


def test_erasure_coded_bucket_with_a_folder(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    page.goto(f"{origin_of(cloud)}/console/buckets")
    run_command(page, cloud, "create erasure-2-1", "objects-by-command")
    page.get_by_label("Bucket name").fill("objects-archive")
    page.get_by_role("radio", name="Erasure-coded").check()
    press(page, "Create bucket")
    page.get_by_text("Storage policy: Erasure-coded").wait_for()
    for bucket in ("objects-archive", "objects-by-command"):
        assert "Storage-Policy: erasure-2-1" in cloud.run("swift", "stat", bucket).stdout
    page.get_by_role("link", name="New folder").click()
    run_command(page, cloud, "create", "by-command")
    page.get_by_label("Folder name").fill("Tax 2026")
    press(page, "Create folder")
    page.get_by_text("This folder is empty").wait_for()
    listing = resources.s3.list_objects_v2(Bucket="objects-archive", Delimiter="/")
    assert listing["CommonPrefixes"] == [{"Prefix": "Tax 2026/"}, {"Prefix": "by-command/"}]
    press(page, "Delete this folder…")
    press(page, "Delete")
    page.get_by_role("link", name="by-command/").wait_for()
    assert keys_of(resources, "objects-archive") == ["by-command/"]


def test_rename_and_move(page: Any, cloud: RunningCloud, resources: CloudResources) -> None:
    """The object has two parts and its own encryption. The folder needs two batches."""
    s3, bucket = resources.s3, "objects-moved"
    s3.create_bucket(Bucket=bucket)
    names = [f"{number:03}.jpg" for number in range(MOVE_BATCH_SIZE + 1)]
    create_empty_objects(cloud, bucket, [f"inbox/{name}" for name in names])
    source, bodies = {"Bucket": bucket, "Key": "draft.mp4"}, [os.urandom(5 << 20), b"end"]
    properties = {"ContentType": "video/mp4", "ServerSideEncryption": "aws:kms"}
    source["UploadId"] = s3.create_multipart_upload(**source, **properties)["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**source, PartNumber=number, Body=body)["ETag"],
        }
        for number, body in enumerate(bodies, 1)
    ]
    s3.complete_multipart_upload(**source, MultipartUpload={"Parts": parts})
    open_bucket(page, cloud, f"{bucket}/object?name=draft.mp4")
    press(page, "Rename or move…")
    page.get_by_label("Name", exact=True).fill("final.mp4")
    press(page, "Rename or move")
    page.get_by_text("1 object renamed or moved").wait_for()
    page.get_by_label("Select all 2 shown").check()
    press(page, "Rename or move…")
    page.get_by_label("Destination folder").fill("2026")
    press(page, "Move")
    page.get_by_text(f"{len(names) + 1} objects renamed or moved").wait_for()
    moved = ["2026/final.mp4", *(f"2026/inbox/{name}" for name in names)]
    assert keys_of(resources, bucket) == moved
    video = s3.get_object(Bucket=bucket, Key=moved[0])
    assert video["Body"].read() == b"".join(bodies)
    assert {name: video[name] for name in properties} == properties


def test_zip_download(page: Any, cloud: RunningCloud, resources: CloudResources) -> None:
    """An unreadable object makes the browser report a failed download."""
    s3, bucket = resources.s3, "objects-zipped"
    s3.create_bucket(Bucket=bucket)
    contents = {"notes.txt": b"hello", "photos/ü.raw": os.urandom(2 * RANGE_BYTES + 1)}
    for key, body in (contents | {"unselected": b""}).items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    open_bucket(page, cloud, bucket)
    for name in ("notes.txt", "photos/"):
        page.get_by_label(f"Select {name}", exact=True).check()
    with page.expect_download() as download:
        press(page, "Download ZIP")
    assert download.value.suggested_filename == f"{bucket}.zip"
    with zipfile.ZipFile(download.value.path()) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == contents
    s3.put_object(
        Bucket=bucket,
        Key="photos/üz",
        SSECustomerAlgorithm="AES256",
        SSECustomerKey="k" * 32,
        Body=b"x",
    )
    with page.expect_download() as download:
        press(page, "Download ZIP")
    assert download.value.failure()


def test_link_for_ninety_days(page: Any, cloud: RunningCloud, resources: CloudResources) -> None:
    resources.s3.create_bucket(Bucket="objects-shared")
    resources.s3.put_object(Bucket="objects-shared", Key="offer ü.txt", Body=b"hello")
    open_bucket(page, cloud, "objects-shared/object?name=offer ü.txt")
    page.get_by_label("Valid for").fill("90")
    page.get_by_label("Unit of time").select_option("days")
    press(page, "Create presigned URL")
    link = page.get_by_role("status").locator("pre").inner_text()
    for url in (link, run_command(page, cloud, "presign", "3600").strip()):
        with urlopen(url, timeout=60) as response:
            assert response.read() == b"hello"


def test_version_list(page: Any, cloud: RunningCloud, resources: CloudResources) -> None:
    s3, bucket = resources.s3, "objects-versioned"
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key, body in (("plan.txt", b"first"), ("plan.txt", b"second"), ("lost.txt", b"found")):
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    s3.delete_object(Bucket=bucket, Key="lost.txt")
    open_bucket(page, cloud, f"{bucket}/versions")
    press(page, "Undelete lost.txt")
    page.get_by_text("The deletion was undone").wait_for()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download older version of plan.txt").click()
    assert download.value.path().read_bytes() == b"first"
    page.get_by_role("button", name="Restore older version of plan.txt").click()
    page.wait_for_url("**/object?*")
    open_bucket(page, cloud, f"{bucket}/versions")
    for checkbox in page.get_by_label("Select older version of plan.txt").all():
        checkbox.check()
    press(page, "Delete permanently…")
    press(page, "Delete permanently")
    page.get_by_text("were permanently deleted").wait_for()
    versions = s3.list_object_versions(Bucket=bucket)["Versions"]
    bodies = [s3.get_object(Bucket=bucket, Key=entry["Key"])["Body"].read() for entry in versions]
    assert bodies == [b"found", b"first"]
