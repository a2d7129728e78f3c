"""Browser test: give a colleague a login and an access key for one bucket."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.dashboard import browser
from tests.dashboard.cloud_resources import CloudResources
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


def add_colleague(page: Any, name: str, role: str) -> dict[str, str]:
    """Add a member, and return the login details that the page shows."""
    page.get_by_role("link", name="Users", exact=True).first.click()
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("radio", name=re.compile(f"^{role} ")).check()
    page.get_by_role("button", name="Add member").click()
    url, *lines = page.get_by_role("status").locator("pre").inner_text().splitlines()
    return {"URL": url, **dict(line.split(": ", 1) for line in lines)}


def configuration(page: Any, client: str) -> str:
    """Return the configuration that the page shows for a client after a key's creation."""
    notice = page.get_by_role("main").get_by_role("status").first
    notice.get_by_text(client, exact=True).click()
    return str(notice.locator("pre:visible").inner_text())


def test_colleague_gets_a_login_and_a_key_for_one_bucket(
    page: Any, cloud: RunningCloud, resources: CloudResources, tmp_path: Path
) -> None:
    """The displayed configurations work with `aws` and rclone, including a multipart upload."""
    for bucket in ("access-shared", "access-private"):
        resources.s3.create_bucket(Bucket=bucket)
    add_colleague(page, "access-ada", "member")
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="Create an access key for this user").click()
    form = opened.value
    form.get_by_label("Name", exact=True).fill("laptop")
    form.get_by_role("radio", name="Selected buckets").check()
    form.get_by_role("checkbox", name="access-shared").check()
    form.get_by_label("Expiry date").fill("2999-01-31")
    form.get_by_role("button", name="Create access key").click()
    path = f"/identity/v3/users/{resources.id_of('user', 'access-ada')}/access_keys"
    shell = configuration(form, "shell")
    [key] = resources.api_request("GET", path)["access_keys"]
    scope = [key[field] for field in ("name", "permission", "buckets", "expires_at")]
    assert scope == ["laptop", "read-write", ["access-shared"], "2999-01-31T23:59:59Z"]

    files, config = tmp_path / "files", tmp_path / "rclone.conf"
    files.mkdir()
    (files / "large").write_bytes(os.urandom(9 << 20))
    cloud.run("bash", "-ec", f"{shell}\naws s3 sync {files} s3://access-shared/aws")
    config.write_text(configuration(form, "rclone"))
    rclone = ("rclone", "--config", config)
    cloud.run(*rclone, "copy", files, "ring:access-shared/rclone")
    assert cloud.run(*rclone, "lsf", "ring:").stdout.split() == ["access-shared/"]
    assert "AccessDenied" in cloud.run(*rclone, "lsf", "ring:access-private", check=False).stderr
    for name in ("aws/large", "rclone/large"):
        stored = resources.s3.get_object(Bucket="access-shared", Key=name)["Body"].read()
        assert stored == (files / "large").read_bytes()


def test_permissions_tab_creates_a_read_key(
    page: Any, cloud: RunningCloud, resources: CloudResources
) -> None:
    resources.s3.create_bucket(Bucket="access-reports")
    page.goto(f"{browser.origin_of(cloud)}/console/bucket/access-reports/access")
    page.get_by_role("link", name="Create access key").click()
    page.get_by_label("Name", exact=True).fill("access-auditor")
    page.get_by_role("radio", name="Read List").check()
    page.get_by_role("button", name="Create access key").click()
    access, secret, *_ = (
        line.partition("=")[2] for line in configuration(page, "shell").splitlines()
    )
    assert "Read: access-reports" in page.get_by_role("row", name="access-auditor").inner_text()
    s3 = resources.aws_client("s3", access, secret)
    assert s3.list_objects_v2(Bucket="access-reports")["KeyCount"] == 0
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.put_object(Bucket="access-reports", Key="new")


def test_reader_previews_and_downloads_an_old_version(page: Any, resources: CloudResources) -> None:
    bucket = {"Bucket": "access-notes"}
    resources.s3.create_bucket(**bucket)
    resources.s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    for text in (b"first", b"second"):
        resources.s3.put_object(**bucket, Key="note.txt", Body=text, ContentType="text/plain")
    login = add_colleague(page, "access-rita", "reader")
    page.context.clear_cookies()
    page.goto(login["URL"])
    page.get_by_label("User name").fill(login["Name"])
    page.get_by_label("Password").fill(login["Password"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/overview")
    page.goto(f"{login['URL']}/bucket/access-notes")
    page.get_by_role("link", name="note.txt", exact=True).click()
    assert page.get_by_label("Preview").inner_text() == "second"
    with page.expect_download() as download:
        page.get_by_role("link", name="Download version").last.click()
    assert Path(download.value.path()).read_bytes() == b"first"
