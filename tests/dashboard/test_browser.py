"""Console tests in Debian's Chromium, with accessibility checks by axe."""

from __future__ import annotations

import filecmp
import hashlib
import importlib
import itertools
import json
import os
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard import browser
from tests.dashboard.browser_setup import VIEWPORTS, create_bucket
from tests.dashboard.cloud_resources import CloudResources, create_empty_objects
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
HOSTILE_NAME = "<img src=x onerror=alert(1)>.txt"
PAGE_PATHS = (
    *("buckets", "keys", "keys/new", "servers", "servers/new", "volumes", "networks", "none"),
    *("key-pairs", "flavors"),
    *("search?q=look", "docs/guides/console.md"),
    *("stacks", "stacks/new", "stacks/new?example=web-server"),
    *("alarms", "alarms/new", "alarms/new?kind=volume", "alarms/new?kind=bucket"),
    *("images", "images/new", "backups", "networks/map", "addresses", "security-groups"),
    *("load-balancers", "load-balancers/new", "certificates"),
    *("databases", "databases/new", "databases/backups", "spark-jobs"),
    *("machines", "machines/new"),
    *("overview", "overview/metrics", "ring", "ring/change", "nodes", "why"),
    *("usage", "usage/projects", "activity", "cloud-backups", "queues", "topics"),
    *("people", "users", "projects", "providers", "limits", "account"),
)
BUCKET_TABS = ("folder", "versions", "access", "lifecycle", "protection", "website")


def test_files_upload_and_download(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """Covers a multipart upload during a proxy kill, and a small file with an HTML name."""
    create_bucket(page, "from-browser")
    large = tmp_path / "large.bin"
    large.write_bytes(os.urandom(40 << 20))
    (tmp_path / HOSTILE_NAME).write_text("hello")
    page.locator("input[type=file][multiple]").set_input_files([large, tmp_path / HOSTILE_NAME])
    os.kill(cloud.pid("proxy-0"), 9)
    page.get_by_role("link", name="large.bin", exact=True).wait_for()
    page.get_by_title(HOSTILE_NAME).click()
    assert page.get_by_role("heading", level=1).text_content() == HOSTILE_NAME
    page.go_back()
    page.get_by_role("link", name="large.bin", exact=True).click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    downloaded = Path(download.value.path()).read_bytes()
    assert hashlib.sha256(downloaded).digest() == hashlib.sha256(large.read_bytes()).digest()


def test_upload_to_bucket_with_object_lock(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """The console offers this setting, so its uploads must keep working with it."""
    lock = {"Mode": "GOVERNANCE", "Days": 1}
    rule = json.dumps({"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": lock}})
    bucket_args = "--bucket", "locking"
    cloud.run("aws", "s3api", "create-bucket", *bucket_args, "--object-lock-enabled-for-bucket")
    configuration = "--object-lock-configuration", rule
    cloud.run("aws", "s3api", "put-object-lock-configuration", *bucket_args, *configuration)
    page.goto(page.url.replace("overview", "bucket/locking"))
    (tmp_path / "small").write_text("x")
    page.locator("input[type=file][multiple]").set_input_files(tmp_path / "small")
    page.get_by_role("link", name="small", exact=True).wait_for()


def test_image_upload(page: Any, tmp_path: Path) -> None:
    """The format is detected from the content, and a rejected upload leaves no image."""
    (tmp_path / "broken").write_bytes(b"QFI\xfb" + bytes(5000))
    (tmp_path / "disk").write_bytes(os.urandom(5 << 20))
    page.goto(page.url.replace("overview", "images/new"))
    page.locator("input[type=file]").set_input_files(tmp_path / "broken")
    page.get_by_role("button", name="Upload").click()
    page.get_by_text("qcow2 version 0").wait_for()
    page.locator("input[type=file]").set_input_files(tmp_path / "disk")
    page.get_by_role("button", name="Upload").click()
    page.get_by_role("link", name="Create server").wait_for()
    page.get_by_role("link", name="Images").first.click()
    assert page.get_by_role("link", name="broken").count() == 0


def test_folder_upload_by_drag_and_drop(page: Any, tmp_path: Path) -> None:
    """The nested folder has more files than one signing batch. The page shows the count."""
    create_bucket(page, "dropped")
    for number in range(150):
        file = tmp_path / "photos" / f"day-{number % 3}" / f"{number}.txt"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(str(number))
    data = {"items": [], "files": [str(tmp_path / "photos")], "dragOperationsMask": 1}
    session = page.context.new_cdp_session(page)
    for kind in ("dragEnter", "dragOver", "drop"):
        session.send("Input.dispatchDragEvent", {"type": kind, "x": 600, "y": 400, "data": data})
    page.get_by_role("link", name="photos/").wait_for()
    assert page.locator("#work").text_content() == "150 of 150 stored"
    page.get_by_role("link", name="photos/").click()
    page.get_by_role("link", name="day-2/").click()
    assert page.locator("tbody tr").count() == 50


def test_folder_upload_resumes_after_reload(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """Stored files are not sent again, unless they have since been deleted or replaced."""
    create_bucket(page, "resumed")
    files = [tmp_path / name for name in ("kept", "removed", "replaced", "refused")]
    for file in files:
        file.write_text(file.name)
    page.route(
        "**/resumed/refused?*",
        lambda route: route.fulfill(status=403, headers={"Access-Control-Allow-Origin": "*"}),
    )
    page.locator("input[type=file][multiple]").set_input_files(files)
    page.locator("#tray").get_by_text("3 of 4 stored, 1 failed").wait_for()
    page.unroute("**/resumed/refused?*")
    cloud.run("aws", "s3", "rm", "s3://resumed/removed")
    cloud.run("aws", "s3", "cp", str(files[0]), "s3://resumed/replaced")
    page.reload()
    sent: list[str] = []
    page.on(
        "request", lambda request: sent.append(request.url) if request.method == "PUT" else None
    )
    page.locator("input[type=file][multiple]").set_input_files(files)
    page.get_by_text("“replaced” already exists.").wait_for()
    page.get_by_role("button", name="Replace", exact=True).click()
    page.get_by_role("link", name="refused", exact=True).wait_for()
    assert sorted(url.partition("?")[0].rpartition("/")[2] for url in sent) == [
        "refused",
        "removed",
        "replaced",
        "replaced",  # The first attempt is conditional.
    ]
    assert page.evaluate("sessionStorage.length") == 0


def test_large_folder_is_deleted_in_batches(page: Any, cloud: RunningCloud) -> None:
    """The page continues automatically after each batch."""
    create_bucket(page, "stepwise")
    create_empty_objects(cloud, "stepwise", [f"all/{number}" for number in range(1100)])
    page.reload()
    page.get_by_label("Select all/", exact=True).check()
    page.get_by_role("button", name="Delete…").click()
    with page.expect_request(lambda request: "done=1000" in (request.post_data or "")):
        page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_text("No objects yet").wait_for()


def tab_to(page: Any, name: str) -> None:
    """Press Tab until the element with this name has the focus."""
    has_name = """(name) => { const one = document.activeElement;
        return [one.ariaLabel, one.textContent, one.labels?.[0]?.firstChild.textContent]\
.some((text) => text?.trim() === name); }"""
    for _ in range(100):
        page.keyboard.press("Tab")
        if page.evaluate(has_name, name):
            return
    raise AssertionError(f"{name} cannot be reached")


def test_main_flows_work_with_keyboard_only(page: Any, tmp_path: Path) -> None:
    """Covers uploading, sharing, creating a key, adding a user and checking limits."""
    (tmp_path / "notes.txt").write_text("hello")
    page.on("filechooser", lambda chooser: chooser.set_files(tmp_path / "notes.txt"))
    page.keyboard.type("gb")
    page.wait_for_url("**/console/buckets")
    tab_to(page, "Bucket name")
    page.keyboard.type("by-keys\n")
    page.wait_for_url("**/bucket/by-keys")
    tab_to(page, "Upload files…")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="notes.txt", exact=True).wait_for()
    tab_to(page, "notes.txt")
    page.keyboard.press("Enter")
    page.wait_for_url("**/object?*")
    tab_to(page, "Create presigned URL")
    page.keyboard.press("Enter")
    assert "X-Amz-Signature" in page.locator(".cmd pre").first.text_content()
    page.keyboard.type("gk")
    page.wait_for_url("**/console/keys")
    tab_to(page, "Create access key")
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/keys/new")
    tab_to(page, "Name")
    page.keyboard.type("by-keyboard\n")
    page.get_by_text("AWS_SECRET_ACCESS_KEY").first.wait_for()
    page.keyboard.type("gp")
    page.wait_for_url("**/console/people")
    tab_to(page, "Name")
    page.keyboard.type("keyboarder\n")
    page.get_by_role("heading", name="keyboarder can log in now").wait_for()
    page.keyboard.type("gl")
    page.get_by_role("heading", name="All resources are within quota").wait_for()


def test_selection_can_be_deleted_with_keyboard_only(page: Any, tmp_path: Path) -> None:
    create_bucket(page, "keyboard")
    files = [tmp_path / name for name in ("a", "b")]
    for file in files:
        file.write_text("x")
    page.locator("input[type=file][multiple]").set_input_files(files)
    page.get_by_label("Select a", exact=True).wait_for()
    page.get_by_label("Select a", exact=True).focus()
    page.keyboard.press("Space")
    assert page.get_by_text("1 selected").is_visible()
    page.get_by_role("button", name="Delete…").focus()
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Delete", exact=True).focus()
    page.keyboard.press("Enter")
    page.wait_for_url("**/bucket/keyboard*")
    assert page.get_by_label("Select b", exact=True).is_visible()
    assert not page.get_by_label("Select a", exact=True).is_visible()
    page.keyboard.press("g")
    page.keyboard.press("k")
    page.wait_for_url("**/console/keys")


def test_ring_page_shows_live_progress(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """After a disk is added, the page updates without a reload until all copies are placed."""
    create_bucket(page, "moving")
    files = [tmp_path / str(number) for number in range(20)]
    for file in files:
        file.write_bytes(os.urandom(200_000))
    page.locator("input[type=file][multiple]").set_input_files(files)
    page.get_by_role("link", name="19", exact=True).wait_for()
    disk = cloud.data.with_name("added-disk")  # It must exist for as long as the cloud does.
    disk.mkdir()
    page.keyboard.press("g")
    page.keyboard.press("r")
    page.get_by_role("link", name="Manage disks…").click()
    page.get_by_label("Directory").fill(str(disk))
    page.get_by_role("button", name="Stage change").click()
    page.get_by_role("button", name="Apply").click()
    page.wait_for_url("**/console/ring")
    page.evaluate("window.loaded = 'once'")
    page.get_by_role("heading", name="Rebalancing", exact=True).wait_for()
    page.get_by_role("heading", name="have their 3 replicas").wait_for()
    assert page.evaluate("window.loaded") == "once"


def test_every_page_is_accessible_and_responsive(page: Any, tmp_path: Path) -> None:
    """In both colour schemes and at several widths, nothing overflows and axe passes."""
    axe = importlib.import_module("axe_playwright_python.sync_playwright").Axe()
    create_bucket(page, "looks")
    (tmp_path / ("long-" * 20 + "name.txt")).write_text("x")
    page.locator("input[type=file][multiple]").set_input_files(list(tmp_path.iterdir()))
    page.locator("tbody a.name").first.wait_for()
    bucket_url = page.url
    object_href = page.locator("tbody a.name").first.get_attribute("href")
    origin = bucket_url.partition("/console")[0]
    page.goto(f"{origin}/console/networks")
    page.get_by_label("Name", exact=True).fill("looks")
    page.get_by_role("button", name="Create network").click()
    page.goto(f"{origin}/console/volumes")
    page.get_by_role("button", name="Create volume").click()
    page.get_by_role("link", name="Attach").wait_for()
    assert page.get_by_text("None selected").first.is_visible()
    page.locator("tbody [type=checkbox]").first.check()
    assert page.get_by_text("1 selected").is_visible()
    resource_hrefs = [page.locator("tbody a.name").first.get_attribute("href")]
    page.goto(f"{origin}/console/networks/map")
    resource_hrefs += [link.get_attribute("href") for link in page.locator("tbody a.name").all()]
    page.goto(f"{origin}/console/queues")
    page.get_by_label("Name", exact=True).fill("long-" * 12)
    page.get_by_label("Dead-letter queue").select_option(label="Create a new one")
    page.get_by_role("button", name="Create queue").click()
    page.get_by_label("Body").fill("x" * 200)
    page.get_by_role("button", name="Send message").click()
    page.get_by_text("0 receives").wait_for()
    queue = f"/console/queue/{'long-' * 12}"
    resource_hrefs += [queue, f"{queue}/settings", f"{queue}-dead-letters"]
    bucket = bucket_url.removeprefix(origin)
    resource_hrefs += (f"{bucket}/{name}" for name in BUCKET_TABS)
    paths = (bucket, object_href, *resource_hrefs, *(f"/console/{name}" for name in PAGE_PATHS))
    for path in paths:
        page.goto(origin + path)
        for width, scheme in VIEWPORTS:
            page.set_viewport_size({"width": width, "height": 900})
            page.emulate_media(color_scheme=scheme)
            overflow = page.evaluate("document.documentElement.scrollWidth - innerWidth")
            violations = axe.run(page).response["violations"]
            pictures = os.environ.get("RINGSTACK_PICTURES")
            if pictures:
                name = path.strip("/").replace("/", "-").partition("?")[0]
                page.screenshot(path=f"{pictures}/{name}-{width}-{scheme}.png")
            assert (
                path,
                width,
                scheme,
                overflow,
                [violation["id"] for violation in violations],
            ) == (
                *(path, width, scheme, 0),
                [],
            )


def test_back_button_does_not_resubmit_form(page: Any) -> None:
    """After logout, the back button also reveals no page content."""
    page.goto(page.url.replace("overview", "security-groups"))
    page.get_by_label("Group name").fill("once")
    page.get_by_role("button", name="Create group").click()
    page.wait_for_url("**/security-group/*")
    page.go_back()
    page.go_forward()
    page.go_back()
    assert page.get_by_role("link", name="once", exact=True).count() == 1
    page.get_by_role("button", name="User menu").click()
    page.get_by_role("button", name="Log out").click()
    page.wait_for_url("**/console/login")
    page.go_back()
    assert page.get_by_role("heading", level=1).text_content() == "Log in to Ringstack"


def test_form_is_rejected_after_project_switch(page: Any) -> None:
    """Two tabs share a login, and one of them switches the project."""
    page.goto(page.url.replace("overview", "security-groups"))
    other = page.context.new_page()
    other.goto(page.url)
    other.get_by_label("Project", exact=True).select_option(label="demo")
    other.wait_for_url("**/console/overview")
    page.get_by_label("Group name").fill("astray")
    page.get_by_role("button", name="Create group").click()
    page.get_by_text("you are now admin in demo").wait_for()
    other.goto(other.url.replace("overview", "security-groups"))
    assert other.get_by_role("link", name="astray").count() == 0


@pytest.mark.parametrize("end", ["stored", "cancelled"])
def test_started_multipart_upload_needs_no_login(
    page: Any, cloud: RunningCloud, tmp_path: Path, end: str
) -> None:
    """The session may expire during an unattended upload.

    The test uses more parts than are sent concurrently, retries one, and then completes or cancels.
    """
    create_bucket(page, f"alone-{end}")
    (tmp_path / "large").write_bytes(bytes(81 << 20))
    paused_routes: list[Any] = []

    def abort_and_log_out(route: Any) -> None:
        page.context.clear_cookies()
        route.abort()

    page.route("**/*partNumber=1&*", abort_and_log_out, times=1)
    if end == "cancelled":
        page.route("**/*partNumber=6&*", lambda route: paused_routes.append(route))  # noqa: PLW0108
    with page.expect_request("**/*partNumber=6&*") as last:
        page.locator("input[type=file][multiple]").set_input_files(tmp_path / "large")
    assert "X-Amz-Expires=86400" in last.value.url
    if end == "cancelled":
        page.get_by_role("button", name="Cancel remaining uploads").click()
        page.get_by_role("cell", name="cancelled").wait_for()
    else:
        page.wait_for_url("**/login?*")
        assert str(81 << 20) in cloud.run("aws", "s3", "ls", "s3://alone-stored").stdout
    uploads = cloud.run("aws", "s3api", "list-multipart-uploads", "--bucket", f"alone-{end}").stdout
    assert "UploadId" not in uploads


def test_rejected_presigned_url_is_signed_again(page: Any, tmp_path: Path) -> None:
    """For example, the URL expired while the computer was asleep."""
    create_bucket(page, "slept")
    (tmp_path / "late").write_text("x")
    headers = {"Access-Control-Allow-Origin": "*"}
    page.route("**/slept/late?*", lambda route: route.fulfill(status=403, headers=headers), times=1)
    page.locator("input[type=file][multiple]").set_input_files(tmp_path / "late")
    page.get_by_role("link", name="late", exact=True).wait_for()


def test_upload_continues_while_browsing_other_pages(page: Any, tmp_path: Path) -> None:
    """Links open in a new tab during an upload. The fixture checks that no leave prompt appears."""
    create_bucket(page, "meanwhile")
    (tmp_path / "slow").write_text("x")
    paused_routes: list[Any] = []
    page.route("**/sign?*", lambda route: paused_routes.append(route), times=1)  # noqa: PLW0108
    with page.expect_request("**/sign?*"):
        page.locator("input[type=file][multiple]").set_input_files(tmp_path / "slow")
    with page.context.expect_page() as other:
        page.get_by_role("link", name="Servers").click()
    other.value.wait_for_url("**/console/servers")
    paused_routes[0].continue_()
    page.get_by_role("link", name="slow", exact=True).click()
    page.wait_for_url("**/object?*")


def test_upload_survives_token_revocation(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """The token is revoked before the parts are sent.

    The page reports that and resumes after a login in another tab.
    """
    create_bucket(page, "outlived")
    (tmp_path / "large").write_bytes(os.urandom(20 << 20))
    [cookie] = (cookie for cookie in page.context.cookies() if "token" in cookie["name"])
    sign_counter = itertools.count()

    def sign(route: Any) -> None:
        if next(sign_counter) == 1:
            cloud.run("openstack", "token", "revoke", cookie["value"])
        route.continue_()

    page.route("**/sign?*", sign)
    page.locator("input[type=file][multiple]").set_input_files(tmp_path / "large")
    page.get_by_role("link", name="Log in again").wait_for()
    browser.log_in(page.context, cloud)
    page.get_by_role("link", name="large", exact=True).wait_for()
    cloud.run("aws", "s3", "cp", "s3://outlived/large", tmp_path / "back")
    assert filecmp.cmp(tmp_path / "large", tmp_path / "back", shallow=False)


@pytest.mark.parametrize("size", [1, 15 << 20, 20 << 20])
def test_upload_asks_before_it_replaces_an_object(
    page: Any, cloud: RunningCloud, tmp_path: Path, size: int
) -> None:
    """The object is created after the page has loaded. The largest file is a multipart upload."""
    s3, bucket = CloudResources(cloud).s3, f"replace-{size}"
    create_bucket(page, bucket)
    s3.put_object(Bucket=bucket, Key="report", Body=b"first")
    (tmp_path / "report").write_bytes(bytes(size))
    for button, expected in (("Skip", b"first"), ("Replace", bytes(size))):
        page.locator("input[type=file][multiple]").set_input_files(tmp_path / "report")
        page.get_by_text("“report” already exists.").wait_for()
        with page.expect_navigation():
            page.get_by_role("button", name=button, exact=True).click()
        assert s3.get_object(Bucket=bucket, Key="report")["Body"].read() == expected
        assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_key_command_follows_the_form(page: Any, cloud: RunningCloud) -> None:
    create_bucket(page, "only-this")
    page.goto(f"{browser.origin_of(cloud)}/console/keys/new")
    page.get_by_label("Name", exact=True).fill("reader")
    page.locator(".cmd pre", has_text='"read-write"').wait_for()
    page.get_by_role("radio", name="Selected buckets").check()
    page.get_by_label("only-this").check()
    page.locator("[name=permission][value=read]").check()
    assert "read-write" not in page.locator(".cmd pre").inner_text()
    page.locator(".cmd pre", has_text='"read", "buckets": ["only-this"]').wait_for()
