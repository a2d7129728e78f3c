"""Console tests for other browsers' behaviour and for unusual site addresses.

Firefox, WebKit and text browsers are imitated as far as Chromium allows.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

import pytest

from ringstack.dashboard.app import csp_source
from ringstack.dashboard.cookies import cookie_name_for
from tests.dashboard import browser
from tests.dashboard.browser_setup import create_bucket
from tests.dashboard.console_client import ConsoleClient
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow
FILE_INPUT = "input[type=file][multiple]"
SLOW_TEMPLATE = """heat_template_version: 2018-08-31
resources: {slow: {type: OS::Heat::TestResource, properties: {action_wait_secs: {create: 3000}}}}
"""


def log_in(page: Any, cloud: RunningCloud, origin: str) -> None:
    page.goto(f"{origin}/console")
    page.get_by_label("User name").fill("admin")
    page.get_by_label("Password").fill(cloud.env["OS_PASSWORD"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/overview")


def test_each_origin_has_a_separate_cookie(admin: ConsoleClient) -> None:
    """Tunnelled clouds must not log each other out, and login must work after dropping HTTPS."""
    origins = (
        "http://host",
        "https://host",
        "http://host:5000",
        "https://host:5000",
        "http://host:51",
    )
    assert len({cookie_name_for(origin) for origin in origins}) == len(origins)
    assert cookie_name_for("http://[::1]") == cookie_name_for("http://host")
    both = f"{cookie_name_for('http://127.0.0.1:1')}=theirs; {admin.cookie_name}={admin.cookie()}"
    assert admin.get("/console/keys", Cookie=both).path == "/console/keys"


def test_referer_is_checked_when_origin_is_missing(
    admin: ConsoleClient, cloud: RunningCloud
) -> None:
    """Text browsers send no Origin, so a Referer that is a console page is accepted."""
    console_page, form = f"{admin.origin}/console/buckets", urlencode({"name": "by-lynx"}).encode()
    for headers in (
        {},
        {"Referer": f"{cloud.env['AWS_ENDPOINT_URL']}/console/buckets"},
        {"Referer": f"{admin.origin}0/console/buckets"},
        {"Referer": f"{admin.origin}/screen/vnc.html"},
        {"Referer": console_page, "Origin": "null"},
    ):
        assert admin.send("/console/buckets", form, headers).status == 400
    assert (
        admin.send("/console/buckets", form, {"Referer": console_page}).path
        == "/console/bucket/by-lynx"
    )


def test_login_returns_to_the_form_page(cloud: RunningCloud) -> None:
    """If that page was a form response, login leads to the overview. Logout needs no login."""
    anonymous = ConsoleClient(cloud)
    for before, next_page in (("stacks/new", "stacks/new"), ("credentials", "overview")):
        headers = {"Origin": anonymous.origin, "Referer": f"{anonymous.origin}/console/{before}"}
        page = anonymous.send("/console/stacks", b"name=app", headers)
        assert page.values("//input[@name='next']/@value") == [f"/console/{next_page}"]
    assert anonymous.post("/console/logout").status == 200


def test_password_forms_include_username_for_managers(admin: ConsoleClient) -> None:
    admin.post("/console/people", name="managed", role="member")
    [user_path] = admin.get("/console/users").values("//a[normalize-space()='managed']/@href")
    username_xpath = (
        "//form[.//*[@type='password']]/input[@autocomplete='username'][not(@type)]/@value"
    )
    assert admin.get(user_path).values(username_xpath) == ["managed"]
    assert admin.get("/console/account").values(username_xpath) == ["admin"]


def test_csp_source_matches_object_store_closely() -> None:
    assert csp_source("https://cloud.example.org") == "https://cloud.example.org"
    assert csp_source("http://192.0.2.1:8080") == "http://192.0.2.1:8080"
    assert csp_source("http://my_cloud:8080") == "http://*:8080"
    assert csp_source("https://[2001:db8::1]") == "https://*"


@pytest.mark.long
def test_upload_works_at_ipv6_address(chromium: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    (tmp_path / "six").write_text("x")
    with chromium.new_context() as context:
        page = context.new_page()
        log_in(page, cloud, f"http://[::ffff:7f00:1]:{urlsplit(browser.origin_of(cloud)).port}")
        create_bucket(page, "by-six")
        page.locator(FILE_INPUT).set_input_files(tmp_path / "six")
        page.get_by_role("link", name="six", exact=True).wait_for()


@pytest.mark.long
@pytest.mark.parametrize("absent", ["return null", "throw new DOMException('', 'SecurityError')"])
def test_upload_works_without_web_storage(page: Any, tmp_path: Path, absent: str) -> None:
    for kind in ("localStorage", "sessionStorage"):
        page.add_init_script(f"Object.defineProperty(window, '{kind}', {{get() {{ {absent} }}}})")
    create_bucket(page, f"forgetful-{absent[:5]}")
    assert page.get_by_text("Upload files…").is_visible()
    (tmp_path / "large").write_bytes(bytes(17 << 20))
    page.locator(FILE_INPUT).set_input_files(tmp_path / "large")
    page.get_by_role("link", name="large", exact=True).wait_for()


@pytest.mark.long
def test_unreachable_object_store_is_reported(
    page: Any, cloud: RunningCloud, tmp_path: Path
) -> None:
    """Firefox accepts a self-signed certificate per port. A deleted file gets another message."""
    objects = cloud.env["AWS_ENDPOINT_URL"]
    create_bucket(page, "unreached")
    for name in ("gone", "late"):
        (tmp_path / name).write_text("x")

    def sign(route: Any) -> None:
        (tmp_path / "gone").unlink(missing_ok=True)
        route.continue_()

    page.route("**/sign?*", sign)
    page.locator(FILE_INPUT).set_input_files(tmp_path / "gone")
    page.get_by_text("the file has changed or cannot be read").wait_for()
    assert not page.get_by_role("link", name=objects).is_visible()
    page.reload()
    page.route(f"{objects}/**", lambda route: route.abort())
    page.locator(FILE_INPUT).set_input_files(tmp_path / "late")
    page.get_by_role("link", name=objects).wait_for()
    page.unroute(f"{objects}/**")
    page.get_by_role("link", name="late", exact=True).wait_for()


@pytest.mark.long
def test_a_cancelled_upload_leaves_no_parts(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    create_bucket(page, "cancelled")
    (tmp_path / "large").write_bytes(os.urandom(17 << 20))

    def cancel(route: Any) -> None:
        page.get_by_role("button", name="Cancel remaining uploads").click()
        route.abort()

    page.route("**/*partNumber=2*", cancel)
    page.locator(FILE_INPUT).set_input_files(tmp_path / "large")
    page.get_by_role("cell", name="cancelled").wait_for()
    uploads = cloud.run("aws", "s3api", "list-multipart-uploads", "--bucket", "cancelled").stdout
    assert "UploadId" not in uploads


@pytest.mark.long
def test_download_does_not_interrupt_upload(page: Any, tmp_path: Path) -> None:
    """The fixture also checks that no leave-page prompt appears."""
    create_bucket(page, "both-ways")
    for name in ("first", "second"):
        (tmp_path / name).write_text(name)
    page.locator(FILE_INPUT).set_input_files(tmp_path / "first")
    page.get_by_role("link", name="first", exact=True).wait_for()

    def meanwhile(route: Any) -> None:
        page.get_by_label("Download first").click()
        route.continue_()

    page.route("**/sign?*", meanwhile)
    with page.expect_download() as download:
        page.locator(FILE_INPUT).set_input_files(tmp_path / "second")
    assert Path(download.value.path()).read_text() == "first"
    page.get_by_role("link", name="second", exact=True).wait_for()


@pytest.mark.long
def test_failed_upload_stays_visible(page: Any, tmp_path: Path) -> None:
    """It stays despite many later uploads. An empty folder also gets a message."""
    create_bucket(page, "in-sight")
    page.locator(FILE_INPUT).dispatch_event("change")
    page.get_by_text("The selection contains no files.").wait_for()
    files = [tmp_path / f"{number:03}" for number in range(120)]
    for file in files:
        file.touch()
    error_response = {"status": 403, "headers": {"Access-Control-Allow-Origin": "*"}}
    page.route("**/in-sight/000?*", lambda route: route.fulfill(**error_response, body="<Error/>"))
    page.locator(FILE_INPUT).set_input_files(files)
    page.get_by_text("119 of 120 stored, 1 failed", exact=True).wait_for()
    assert page.locator("#tray tr:has(.bad) td").first.text_content() == "000"


@pytest.mark.long
def test_unreadable_file_does_not_block_folder_upload(page: Any, tmp_path: Path) -> None:
    """The file has a Latin-1 name, as in old archives."""
    create_bucket(page, "half-read")
    for name in (b"good", b"gr\xfcn"):
        (tmp_path / os.fsdecode(name)).write_text("x")
    data = {"items": [], "files": [str(tmp_path)], "dragOperationsMask": 1}
    session = page.context.new_cdp_session(page)
    for kind in ("dragEnter", "dragOver", "drop"):
        session.send("Input.dispatchDragEvent", {"type": kind, "x": 600, "y": 400, "data": data})
    page.get_by_text("1 of 2 stored, 1 failed", exact=True).wait_for()
    assert "the file cannot be read" in page.locator("#tray .bad").text_content()


@pytest.mark.long
def test_utf8_text_upload_gets_charset(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """This also holds if a character straddles the end of the inspected prefix."""
    create_bucket(page, "texts")
    texts = {"new.txt": ("中" * 30_000).encode(), "old.txt": "Grüße".encode("latin-1")}
    for name, text in texts.items():
        (tmp_path / name).write_bytes(text)
    page.locator(FILE_INPUT).set_input_files([tmp_path / name for name in texts])
    page.get_by_role("link", name="old.txt", exact=True).wait_for()
    head = "aws", "s3api", "head-object", "--bucket", "texts", "--key"
    kinds = [json.loads(cloud.run(*head, name).stdout)["ContentType"] for name in texts]
    assert kinds == ["text/plain; charset=utf-8", "text/plain"]


@pytest.mark.long
def test_cached_page_is_shown_only_to_same_login(page: Any) -> None:
    """WebKit keeps pages for the back button, and a page may contain a new key's secret."""
    dispatch_script = "(kind) => dispatchEvent(new PageTransitionEvent(kind, {persisted: true}))"
    page.evaluate(dispatch_script, "pagehide")
    assert not page.locator("main").is_visible()
    page.evaluate(dispatch_script, "pageshow")
    page.locator("main").wait_for()
    page.evaluate(dispatch_script, "pagehide")
    page.context.clear_cookies()
    page.evaluate(dispatch_script, "pageshow")
    page.wait_for_url("**/console/login?*")


@pytest.mark.long
def test_form_can_be_resubmitted_after_new_login(page: Any, cloud: RunningCloud) -> None:
    page.goto(page.url.replace("overview", "security-groups"))
    page.get_by_label("Group name").fill("outlived")
    page.context.clear_cookies()
    page.get_by_role("button", name="Create group").click()
    page.get_by_role("link", name="log in from another tab").wait_for()
    browser.log_in(page.context, cloud)
    page.reload()
    page.get_by_role("heading", name="outlived").wait_for()


@pytest.mark.long
def test_arrow_keys_do_not_switch_project_until_enter(page: Any) -> None:
    projects = page.get_by_label("Project", exact=True)
    initial = projects.input_value()
    page.evaluate("addEventListener('submit', () => { window.sent = true; })")
    projects.press("ArrowDown")
    assert not page.evaluate("window.sent")
    projects.blur()
    assert projects.input_value() == initial
    projects.press("ArrowDown")
    chosen = projects.input_value()
    with page.expect_navigation():
        projects.press("Enter")
    assert projects.input_value() == chosen != initial


@pytest.mark.long
def test_auto_refresh_pauses_while_form_has_input(page: Any, admin: ConsoleClient) -> None:
    admin.post("/console/stacks", name="endless", template=SLOW_TEMPLATE)
    page.clock.install()
    page.goto(page.url.replace("overview", "stacks"))
    assert page.locator("meta[http-equiv=refresh]").count() == 0
    page.get_by_label("Select endless").check()
    page.evaluate("addEventListener('beforeunload', () => { window.left = true; })")
    page.clock.run_for(60_000)
    assert page.evaluate("!window.left")
    assert page.get_by_label("Select endless").is_checked()
    with page.expect_navigation():
        page.get_by_role("button", name="Clear").click()
        page.clock.fast_forward(3000)
    [stack] = admin.get("/console/stacks").values("//input[@name='stack']/@value")
    rejected = admin.post(f"/console/stack/{stack}/preview", template="[")
    assert "neither YAML nor JSON" in rejected.main
    assert rejected.values("//meta[@content='3']") == []
    admin.post("/console/stacks/delete", stack=[stack], sure="yes")
