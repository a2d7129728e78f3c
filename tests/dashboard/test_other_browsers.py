"""What Firefox, WebKit and text browsers do, and people at other addresses than the usual one; as far as Chromium can be made to do it."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

import pytest

from dashboard.app import source_of
from dashboard.login import cookie_at
from tests.dashboard import browser
from tests.dashboard.test_browser import make_bucket
from tests.dashboard.visitor import Visitor
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow
FILES = "input[type=file][multiple]"
ENDLESS = """heat_template_version: 2018-08-31
resources: {slow: {type: OS::Heat::TestResource, properties: {action_wait_secs: {create: 3000}}}}
"""


def log_in(page: Any, cloud: RunningCloud, site: str) -> None:
    page.goto(f"{site}/console")
    page.get_by_label("Name").fill("admin")
    page.get_by_label("Password").fill(cloud.env["OS_PASSWORD"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/console/overview")


def test_each_address_has_a_cookie_of_its_own(admin: Visitor) -> None:
    """Two clouds through tunnels do not log each other out, and one that has given up HTTPS can be entered."""
    sites = "http://host", "https://host", "http://host:5000", "https://host:5000", "http://host:51"
    assert len({cookie_at(site) for site in sites}) == len(sites)
    assert cookie_at("http://[::1]") == cookie_at("http://host")
    both = f"{cookie_at('http://127.0.0.1:1')}=theirs; {admin.cookie_name}={admin.cookie()}"
    assert admin.get("/console/keys", Cookie=both).path == "/console/keys"


def test_a_text_browser_tells_no_origin(admin: Visitor, cloud: RunningCloud) -> None:
    """The page that it names counts instead, if that is the console's and no origin is told."""
    own, form = f"{admin.site}/console/buckets", urlencode({"name": "by-lynx"}).encode()
    for told in (
        {},
        {"Referer": f"{cloud.env['AWS_ENDPOINT_URL']}/console/buckets"},
        {"Referer": f"{admin.site}0/console/buckets"},
        {"Referer": f"{admin.site}/screen/vnc.html"},
        {"Referer": own, "Origin": "null"},
    ):
        assert admin.send("/console/buckets", form, told).status == 400
    assert admin.send("/console/buckets", form, {"Referer": own}).path == "/console/bucket/by-lynx"


def test_who_logs_in_again_comes_back_to_his_form(cloud: RunningCloud) -> None:
    """Unless its page was the answer to another; and who wanted to log out is not asked to log in first."""
    late = Visitor(cloud)
    for before, following in (("stacks/new", "stacks/new"), ("credentials", "overview")):
        told = {"Origin": late.site, "Referer": f"{late.site}/console/{before}"}
        page = late.send("/console/stacks", b"name=app", told)
        assert page.values("//input[@name='next']/@value") == [f"/console/{following}"]
    assert late.post("/console/logout").status == 200


def test_password_managers_are_told_whose_password_it_is(admin: Visitor) -> None:
    admin.post("/console/people", name="managed", role="member")
    [place] = admin.get("/console/users").values("//a[normalize-space()='managed']/@href")
    told = "//form[.//*[@type='password']]/input[@autocomplete='username'][not(@type)]/@value"
    assert admin.get(place).values(told) == ["managed"]
    assert admin.get("/console/account").values(told) == ["admin"]


def test_a_policy_names_the_object_store_as_well_as_it_can() -> None:
    assert source_of("https://cloud.example.org") == "https://cloud.example.org"
    assert source_of("http://192.0.2.1:8080") == "http://192.0.2.1:8080"
    assert source_of("http://my_cloud:8080") == "http://*:8080"
    assert source_of("https://[2001:db8::1]") == "https://*"


@pytest.mark.long
def test_uploads_at_an_address_of_ipv6(chromium: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    (tmp_path / "six").write_text("x")
    with chromium.new_context() as context:
        page = context.new_page()
        log_in(page, cloud, f"http://[::ffff:7f00:1]:{urlsplit(browser.site_of(cloud)).port}")
        make_bucket(page, "by-six")
        page.locator(FILES).set_input_files(tmp_path / "six")
        page.get_by_role("link", name="six", exact=True).wait_for()


@pytest.mark.long
@pytest.mark.parametrize("absent", ["return null", "throw new DOMException('', 'SecurityError')"])
def test_a_browser_that_keeps_nothing_uploads(page: Any, tmp_path: Path, absent: str) -> None:
    for kind in ("localStorage", "sessionStorage"):
        page.add_init_script(f"Object.defineProperty(window, '{kind}', {{get() {{ {absent} }}}})")
    make_bucket(page, f"forgetful-{absent[:5]}")
    assert page.get_by_text("Upload files…").is_visible()
    (tmp_path / "large").write_bytes(bytes(17 << 20))
    page.locator(FILES).set_input_files(tmp_path / "large")
    page.get_by_role("link", name="large", exact=True).wait_for(timeout=60_000)


@pytest.mark.long
def test_an_object_store_out_of_reach_is_named(
    page: Any, cloud: RunningCloud, tmp_path: Path
) -> None:
    """Firefox wants an own certificate accepted for each port. A file that has gone is not taken for that."""
    objects = cloud.env["AWS_ENDPOINT_URL"]
    make_bucket(page, "unreached")
    for name in ("gone", "late"):
        (tmp_path / name).write_text("x")

    def sign(route: Any) -> None:
        (tmp_path / "gone").unlink(missing_ok=True)
        route.continue_()

    page.route("**/sign?*", sign)
    page.locator(FILES).set_input_files(tmp_path / "gone")
    page.get_by_text("the file has changed or cannot be read").wait_for()
    assert not page.get_by_role("link", name=objects).is_visible()
    page.reload()
    page.route(f"{objects}/**", lambda route: route.abort())
    page.locator(FILES).set_input_files(tmp_path / "late")
    page.get_by_role("link", name=objects).wait_for()
    page.unroute(f"{objects}/**")
    page.get_by_role("link", name="late", exact=True).wait_for(timeout=60_000)


@pytest.mark.long
def test_a_cancelled_upload_leaves_no_parts(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    make_bucket(page, "cancelled")
    (tmp_path / "large").write_bytes(os.urandom(17 << 20))

    def cancel(route: Any) -> None:
        page.get_by_role("button", name="Cancel the rest").click()
        route.abort()

    page.route("**/*partNumber=2*", cancel)
    page.locator(FILES).set_input_files(tmp_path / "large")
    page.get_by_role("cell", name="cancelled").wait_for()
    left = cloud.run("aws", "s3api", "list-multipart-uploads", "--bucket", "cancelled").stdout
    assert "UploadId" not in left


@pytest.mark.long
def test_a_download_disturbs_no_upload(page: Any, tmp_path: Path) -> None:
    """Nor is anybody asked whether he wants to leave (the fixture watches)."""
    make_bucket(page, "both-ways")
    for name in ("first", "second"):
        (tmp_path / name).write_text(name)
    page.locator(FILES).set_input_files(tmp_path / "first")
    page.get_by_role("link", name="first", exact=True).wait_for(timeout=60_000)

    def meanwhile(route: Any) -> None:
        page.get_by_label("Download first").click()
        route.continue_()

    page.route("**/sign?*", meanwhile)
    with page.expect_download() as download:
        page.locator(FILES).set_input_files(tmp_path / "second")
    assert Path(download.value.path()).read_text() == "first"
    page.get_by_role("link", name="second", exact=True).wait_for(timeout=60_000)


@pytest.mark.long
def test_what_failed_stays_in_sight(page: Any, tmp_path: Path) -> None:
    """However many are stored after it; and a folder without files is answered, too."""
    make_bucket(page, "in-sight")
    page.locator(FILES).dispatch_event("change")
    page.get_by_text("There are no files in it.").wait_for()
    files = [tmp_path / f"{number:03}" for number in range(120)]
    for file in files:
        file.touch()
    refusal = {"status": 403, "headers": {"Access-Control-Allow-Origin": "*"}}
    page.route("**/in-sight/000?*", lambda route: route.fulfill(**refusal, body="<Error/>"))
    page.locator(FILES).set_input_files(files)
    page.get_by_text("119 of 120 stored, 1 failed", exact=True).wait_for(timeout=60_000)
    assert page.locator("#tray tr:has(.bad) td").first.text_content() == "000"


@pytest.mark.long
def test_what_cannot_be_read_keeps_no_folder_back(page: Any, tmp_path: Path) -> None:
    """A name in Latin-1, as old archives have them."""
    make_bucket(page, "half-read")
    for name in (b"good", b"gr\xfcn"):
        (tmp_path / os.fsdecode(name)).write_text("x")
    data = {"items": [], "files": [str(tmp_path)], "dragOperationsMask": 1}
    session = page.context.new_cdp_session(page)
    for kind in ("dragEnter", "dragOver", "drop"):
        session.send("Input.dispatchDragEvent", {"type": kind, "x": 600, "y": 400, "data": data})
    page.get_by_text("1 of 2 stored, 1 failed", exact=True).wait_for()
    assert "it cannot be read" in page.locator("#tray .bad").text_content()


@pytest.mark.long
def test_text_says_that_it_is_utf8(page: Any, cloud: RunningCloud, tmp_path: Path) -> None:
    """If it is, also where a letter lies across the end of what is looked at."""
    make_bucket(page, "texts")
    texts = {"new.txt": ("中" * 30_000).encode(), "old.txt": "Grüße".encode("latin-1")}
    for name, text in texts.items():
        (tmp_path / name).write_bytes(text)
    page.locator(FILES).set_input_files([tmp_path / name for name in texts])
    page.get_by_role("link", name="old.txt", exact=True).wait_for(timeout=60_000)
    head = "aws", "s3api", "head-object", "--bucket", "texts", "--key"
    kinds = [json.loads(cloud.run(*head, name).stdout)["ContentType"] for name in texts]
    assert kinds == ["text/plain; charset=utf-8", "text/plain"]


@pytest.mark.long
def test_a_page_that_was_kept_is_for_its_own_log_in(page: Any) -> None:
    """WebKit has it ready for the way back, with the secret of a new key in it."""
    turn = "(kind) => dispatchEvent(new PageTransitionEvent(kind, {persisted: true}))"
    page.evaluate(turn, "pagehide")
    assert not page.locator("main").is_visible()
    page.evaluate(turn, "pageshow")
    page.locator("main").wait_for()
    page.evaluate(turn, "pagehide")
    page.context.clear_cookies()
    page.evaluate(turn, "pageshow")
    page.wait_for_url("**/console/login?*")


@pytest.mark.long
def test_a_form_outlives_its_log_in(page: Any, cloud: RunningCloud) -> None:
    page.goto(page.url.replace("overview", "security-groups"))
    page.get_by_label("Name of a new group").fill("outlived")
    page.context.clear_cookies()
    page.get_by_role("button", name="Make a group").click()
    page.get_by_role("link", name="log in in another tab").wait_for()
    browser.logged_in(page.context, cloud)
    page.reload()
    page.get_by_role("heading", name="outlived").wait_for()


@pytest.mark.long
def test_keys_go_through_the_projects_before_one_is_entered(page: Any) -> None:
    projects = page.get_by_label("Project", exact=True)
    own = projects.input_value()
    page.evaluate("addEventListener('submit', () => { window.sent = true; })")
    projects.press("ArrowDown")
    assert not page.evaluate("window.sent")
    projects.blur()
    assert projects.input_value() == own
    projects.press("ArrowDown")
    chosen = projects.input_value()
    with page.expect_navigation():
        projects.press("Enter")
    assert projects.input_value() == chosen != own


@pytest.mark.long
def test_a_page_does_not_come_anew_over_what_is_filled_in(page: Any, admin: Visitor) -> None:
    admin.post("/console/stacks", name="endless", template=ENDLESS)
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
    refused = admin.post(f"/console/stack/{stack}/preview", template="[")
    assert "neither YAML nor JSON" in refused.main
    assert refused.values("//meta[@content='3']") == []
    admin.post("/console/stacks/delete", stack=[stack], sure="yes")
