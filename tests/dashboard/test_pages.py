"""Tests of the console's server-rendered pages: features and security."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit
from urllib.request import Request, urlopen

import pytest

from core.aws.s3_signature import FOR_ORIGIN
from ringstack.dashboard.pages.storage import permissions
from ringstack.dashboard.pages.storage.object_deletion import DELETE_BATCH_SIZE
from ringstack.dashboard.pages.storage.objects import TEXT_PREVIEW_BYTES
from ringstack.dashboard.request_context import encode_form_name
from tests.dashboard.cloud_resources import create_empty_objects
from tests.dashboard.console_client import ConsoleClient, LoadedPage
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow
HOSTILE_NAME = "a b/'; touch x; '<img src=x onerror=alert(1)>{{7*7}}é.txt"


def upload_object(client: ConsoleClient, bucket: str, name: str, body: bytes) -> None:
    """Upload an object as the page's script does, regardless of bucket CORS rules."""
    [url] = json.loads(client.sign(bucket, {"method": "PUT", "name": name}).text)
    assert dict(parse_qsl(urlsplit(url).query))[FOR_ORIGIN] == client.origin
    with urlopen(Request(url, body, method="PUT"), timeout=60) as response:
        assert response.status == 200


def test_bucket_lifecycle(admin: ConsoleClient) -> None:
    """Covers create, upload, view, download, share and delete, with a hostile name."""
    rejected = admin.post("/console/buckets", name="No_Good")
    assert rejected.status == 400
    assert "lowercase letters" in rejected.main
    assert rejected.values("//input[@name='name']/@value") == ["No_Good"]
    bucket = "/console/bucket/pictures"
    assert admin.post("/console/buckets", name="pictures").path == bucket
    upload_object(admin, "pictures", HOSTILE_NAME, b"hello")
    assert admin.get(bucket).values("//tbody//a[@class='name']/text()") == ["a b/"]
    page = admin.get(f"{bucket}?prefix=a%20b%2F")
    assert page.values("//tbody//a/@title") == [HOSTILE_NAME.removeprefix("a b/")]
    [link] = page.values("//tbody//a[@class='name']/@href")
    object_page = admin.get(link)
    assert object_page.values("//h1/text()") == [HOSTILE_NAME.removeprefix("a b/")]
    assert object_page.values("//img") == []
    [command] = object_page.values("//pre[@class='c2']/text()")
    assert command == "swift download pictures " + "'" + HOSTILE_NAME.replace("'", "'\"'\"'") + "'"
    assert admin.get(f"{bucket}/download?name={quote(HOSTILE_NAME)}").text == "hello"
    shared = admin.post(f"{bucket}/share", name=HOSTILE_NAME, duration="1", unit="days")
    # Without authentication.
    with urlopen(shared.values("//pre/text()")[0], timeout=60) as response:
        assert response.read() == b"hello"
    full = admin.post(f"{bucket}/end")
    assert (full.status, "is not empty" in full.main) == (400, True)
    confirmation = admin.post(f"{bucket}/delete", folder=["a b/"])
    assert "a b/" in confirmation.main
    assert admin.get(bucket).values("//tbody//a[@class='name']/text()") == ["a b/"]
    assert "No objects yet" in admin.post(f"{bucket}/delete", folder=["a b/"], sure="yes").main
    assert admin.post(f"{bucket}/end").path == "/console/buckets"


def test_object_preview_never_executes_content(admin: ConsoleClient) -> None:
    admin.post("/console/buckets", name="shown")
    markup = "<script>alert('ü')</script>"

    def page_of(kind: str, body: str) -> LoadedPage:
        [url] = json.loads(admin.sign("shown", {"method": "PUT", "name": "it"}).text)
        urlopen(
            Request(url, body.encode(), {"Content-Type": kind}, method="PUT"), timeout=60
        ).close()
        return admin.get("/console/bucket/shown/object?name=it")

    for kind in ("text/html; charset=utf-8", "image/svg+xml", "application/json"):
        page = page_of(kind, markup)
        assert page.values("//pre[@class='beginning']/text()") == [markup]
        assert page.values("//main//script | //img") == []
    long = page_of("text/plain", "x" * 100_000)
    assert long.values("//pre[@class='beginning']/text()") == ["x" * TEXT_PREVIEW_BYTES]
    assert "The preview is truncated" in long.main
    [video] = page_of("video/mp4", "film").values("//video/@src")
    with urlopen(video, timeout=60) as response:
        assert response.read() == b"film"
    [picture] = page_of("image/png;a=b, text/html", markup).values("//a[img]/@href")
    # Given several types, browsers use the last.
    with urlopen(picture, timeout=60) as response:
        assert response.headers["Content-Type"] == "image/png"
    assert (
        page_of("application/zip", markup).values("//*[@class='beginning' or @class='picture']")
        == []
    )


def test_bulk_delete_runs_in_steps_with_progress(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """Each step carries the remaining work. A folder with a similar name is kept."""
    admin.post("/console/buckets", name="crowded")
    names = [f"b/{number:04}" for number in range(DELETE_BATCH_SIZE)]
    create_empty_objects(cloud, "crowded", [*names, "a/1", "bb/1", "c/1", "loose"])
    delete_path = "/console/bucket/crowded/delete"
    step = admin.post(delete_path, folder=["a/", "b/", "c/"], object=["loose"], sure="yes")
    assert step.values("//h1/text()") == ["1,000 objects deleted so far"]
    fields: dict[str, Any] = {
        name: step.values(f"//form[@data-goes-on]//input[@name='{name}']/@value")
        for name in ("folder", "object", "after", "done", "sure")
    }
    assert [len(fields["folder"]), fields["object"]] == [2, []]
    assert admin.post(delete_path, **fields).values("//tbody//a[@class='name']/text()") == ["bb/"]


def test_objects_are_listed_in_pages_of_100(admin: ConsoleClient) -> None:
    admin.post("/console/buckets", name="many")
    uploads = [{"method": "PUT", "name": f"{number:03}"} for number in range(100)]
    urls = json.loads(admin.sign("many", *uploads).text)
    for url in [*urls, *json.loads(admin.sign("many", {"method": "PUT", "name": "100"}).text)]:
        urlopen(Request(url, b"", method="PUT"), timeout=60).close()
    first = admin.get("/console/bucket/many")
    assert len(first.values("//tbody/tr")) == 100
    [next_link] = first.values("//a[text()='Next objects']/@href")
    assert admin.get(next_link).values("//tbody//a[@class='name']/text()") == ["100"]
    filtered = admin.get("/console/bucket/many?begins=03")
    assert len(filtered.values("//tbody/tr")) == 10


UNUSUAL_NAMES = (
    "%0A",
    "//",
    "/a",
    "a//b",
    "end\nof line",
    "return\r",
    "x/",
    "x/y",
    "./b",
    "c/..",
    "d/\x03\n:",
)


def test_unusual_object_names(admin: ConsoleClient) -> None:
    """Each has a page and is deleted individually. Deleting a folder marker keeps its contents."""
    bucket = "/console/bucket/odd-names"
    admin.post("/console/buckets", name="odd-names")
    [*urls] = json.loads(
        admin.sign("odd-names", *({"method": "PUT", "name": n} for n in UNUSUAL_NAMES)).text
    )
    for url in urls:
        urlopen(Request(url, b"", method="PUT"), timeout=60).close()
    for count, name in enumerate(UNUSUAL_NAMES, 1):
        page = admin.get(f"{bucket}/object?{urlencode({'name': name})}")
        assert page.status == 200
        assert len(page.values("//a[text()='Download']")) == (name not in {"./b", "c/.."})
        [value] = page.values("//input[@name='object']/@value")
        assert not set(value) & {"\r", "\n"}  # Browsers normalise these characters.
        remaining = admin.post(f"{bucket}/delete", object=[value], sure="yes")
        assert remaining.status == 200
        assert admin.get(f"{bucket}/object?{urlencode({'name': name})}").status == 404
        assert bool(remaining.values("//tbody/tr")) == (count < len(UNUSUAL_NAMES))
    for missing_path in ("//object?name=a", "/odd-names%2Fx", "/odd-names/download?name="):
        assert admin.get(f"/console/bucket{missing_path}").status == 404


def test_key_creation_and_deletion(admin: ConsoleClient) -> None:
    """The secret is shown only once, and deletion needs confirmation."""
    created = admin.post("/console/keys", name="once", scope="all", permission="full")
    [shell] = created.values("//*[@role='status']//pre[@class='c1']/text()")
    access = shell.partition("AWS_ACCESS_KEY_ID=")[2].split()[0]
    secret = shell.partition("AWS_SECRET_ACCESS_KEY=")[2].split()[0]
    page = admin.get("/console/keys")
    assert access in page.text
    assert secret not in page.text
    confirmation = admin.post("/console/keys/delete", key=[access])
    assert "Applications lose access immediately" in confirmation.main
    assert "no other access key" not in confirmation.main
    assert (
        "no other access key"
        in admin.post("/console/keys/delete", key=page.values("//input[@name='key']/@value")).main
    )
    assert access not in admin.post("/console/keys/delete", key=[access], sure="yes").text


def test_project_switcher_changes_scope(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """The pages then show the other project, and the previous token is revoked."""
    previous_token = admin.cookie()
    admin.post("/console/buckets", name="of-admin")
    chosen = admin.get("/console/buckets").values("//option[text()='demo']/@value")
    assert "of-admin" not in admin.post("/console/project", project=chosen[0]).main
    assert admin.post("/console/project", project="nonsense").status == 200
    outsider = ConsoleClient(cloud)
    for token, path in ((previous_token, "login"), (admin.cookie(), "keys")):
        page = outsider.get("/console/keys", Cookie=f"{admin.cookie_name}={token}")
        assert page.path == f"/console/{path}"


def test_anonymous_visitor_is_redirected_to_login(cloud: RunningCloud) -> None:
    """After login the visitor returns to the requested page, if it is a console page."""
    anonymous = ConsoleClient(cloud)
    page = anonymous.get("/console/keys")
    assert (page.path, page.values("//input[@name='next']/@value")) == (
        "/console/login",
        ["/console/keys"],
    )
    for unsafe_url in (
        "https://evil.example",
        "//evil.example",
        "/console//evil.example",
        "/console/\\e",
    ):
        login_page = anonymous.get(f"/console/login?next={quote(unsafe_url, safe='')}")
        assert login_page.values("//input[@name='next']/@value") == ["/console/overview"]
    wrong = anonymous.log_in("admin", "wrong")
    assert "Invalid user name or password." in wrong.text
    assert (wrong.status, wrong.values("//input[@name='name']/@value")) == (401, ["admin"])
    password = cloud.env["OS_PASSWORD"]
    fields = {"name": "admin", "password": password, "next": "/console/keys"}
    assert anonymous.post("/console/login", **fields).path == "/console/keys"
    assert anonymous.post("/console/logout").path == "/console/login"
    assert anonymous.get("/console/keys").path == "/console/login"


def test_cross_origin_requests_change_nothing(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """Another port on the same host is another origin, regardless of its cookies."""
    objects = cloud.env["AWS_ENDPOINT_URL"]
    for origin in (objects, "https://evil.example", "null"):
        assert admin.post("/console/buckets", origin=origin, name="forged").status == 400
    assert "forged" not in admin.get("/console/buckets").text
    with urlopen(
        f"{admin.origin}/console/login", timeout=60
    ) as response:  # Other sites may not load it as a script or image, or share its window.
        assert response.headers["Cross-Origin-Resource-Policy"] == "same-origin"
        assert response.headers["Cross-Origin-Opener-Policy"] == "same-origin"
    token = f"{admin.cookie_name}=a; {admin.cookie_name}=b"
    assert ConsoleClient(cloud).get("/console/keys", Cookie=token).path == "/console/login"
    page = "/console/bucket/pictures"
    admin.plant(admin.cookie_name, "a", "/console/bucket")
    assert admin.get(page).path == "/console/login"
    admin.log_in("admin", cloud.env["OS_PASSWORD"])
    assert admin.get(page).path == page


def test_security_and_cache_headers(admin: ConsoleClient) -> None:
    """Foreign scripts and framing are forbidden, and only immutable assets are cached."""
    with urlopen(f"{admin.origin}/console/login", timeout=60) as response:
        policy = response.headers["Content-Security-Policy"]
        assert "default-src 'none'; script-src 'self'" in policy
        assert "frame-ancestors 'none'" in policy
        assert response.headers["Cache-Control"] == "no-store"
    [style] = admin.get("/console/login").values("//link[@rel='stylesheet']/@href")
    with urlopen(admin.origin + style, timeout=60) as response:
        assert "immutable" in response.headers["Cache-Control"]
    assert admin.get(f"{style}/../../../../main.py").status == 404


@pytest.mark.parametrize(
    "wanted",
    [
        {"method": "DELETE", "name": "a"},
        {"method": "GET", "name": "a"},
        {"method": "PUT", "name": ""},
        {"method": "PUT", "name": "a", "query": {"acl": ""}},
        # This would return the whole object.
        {"method": "GET", "name": "a", "query": {"partNumber": "1"}},
        {"method": "DELETE", "name": "a", "query": {"partNumber": "1"}},
    ],
)
def test_only_uploads_are_signed(admin: ConsoleClient, wanted: dict[str, object]) -> None:
    assert admin.sign("pictures", wanted).status == 400


def test_unknown_pages_return_404(admin: ConsoleClient) -> None:
    for path in (
        "/console/nothing",
        "/console/bucket/missing",
        "/console/bucket/missing/object?name=a",
    ):
        assert admin.get(path).status == 404


def test_login_link_works_once(cloud: RunningCloud) -> None:
    """The link needs confirmation, and a second use is rejected."""
    link = cloud.command("console").strip()
    first, second = ConsoleClient(cloud), ConsoleClient(cloud)
    confirmation = first.get(link.removeprefix(first.origin))
    assert first.get("/console/keys").path == "/console/login"
    [ticket] = confirmation.values("//input[@name='ticket']/@value")
    assert first.post("/console/enter", ticket=ticket).path == "/console/overview"
    assert second.post("/console/enter", ticket=ticket).status == 401
    assert second.post("/console/ticket").path == "/console/ticket"


@pytest.mark.long
def test_displayed_bucket_commands_work(
    admin: ConsoleClient, cloud: RunningCloud, tmp_path: Path
) -> None:
    """Each command runs once its placeholders are filled, and its page then shows the effect."""
    name, bucket_path = "by-command", "/console/bucket/by-command"
    admin.post("/console/buckets", name=name)

    values = {"MODE": "GOVERNANCE", "DAYS": "30", "ALGORITHM": "AES256", "DATE": "2100-01-01"}
    values |= {"INDEX": "index.html", "ERROR_PAGE": "error.html", "FILE": "file"}

    def run_commands(page: str, *chosen: int, file: object = None) -> str:
        (tmp_path / "file").write_text(json.dumps(file))
        commands = [
            snippet
            for snippet in admin.get(page).values("//pre/text()")
            if snippet.startswith("aws ")
        ]
        for at in chosen or range(len(commands)):
            command = re.sub("<([A-Z_]+)>", lambda match: values[match[1]], commands[at])
            cloud.run("bash", "-ec", command, cwd=tmp_path)
        return admin.get(page).main

    assert "Versioning is enabled" in run_commands(f"{bucket_path}/versions", 0, 1)
    for body in (b"1", b"2", b"3"):
        upload_object(admin, name, "it's", body)
    versions = admin.get(f"{bucket_path}/object?name=it's").values(
        "//td/a[contains(., 'UTC')]/@href"
    )
    assert "retained for 30 days" in run_commands(f"{bucket_path}/protection")
    assert "On legal hold" in run_commands(versions[2], 0, 1, 3, 4)  # All except the removal.
    run_commands(versions[1], 2)
    listed = admin.get(f"{bucket_path}/object?name=it's").values("//td/a[contains(., 'UTC')]/@href")
    assert len(listed) == 3  # One version was restored and one removed.
    policy = {"Statement": [permissions.public_read(name, "public/")]}
    assert "Everyone may read objects with the prefix “public/”" in run_commands(
        f"{bucket_path}/access", 1, 0, file=policy
    )
    assert "Only members of admin have access" in run_commands(f"{bucket_path}/access", 2, 3)
    assert "objects expire after 30 days" in run_commands(
        f"{bucket_path}/lifecycle?preview=1&days=30"
    )
    cors = {"CORSRules": [{"AllowedOrigins": ["https://app.test"], "AllowedMethods": ["GET"]}]}
    assert "https://app.test GET" in run_commands(f"{bucket_path}/website", file=cors)
    cloud.run("aws", "s3", "rm", f"s3://{name}/it's")
    assert "None found" in run_commands(f"{bucket_path}/versions?show=deleted")


@pytest.mark.parametrize("name", ["file://secret", "-a?versionId=null"])
def test_commands_treat_object_names_literally(
    admin: ConsoleClient, cloud: RunningCloud, tmp_path: Path, name: str
) -> None:
    """`aws` reads `--key file://…` from local disk, and would leak it into the listing."""
    bucket = f"literal-{len(name)}"
    bucket_path = f"/console/bucket/{bucket}"
    (tmp_path / "secret").write_text("told")

    def run(page: str, deed: str) -> str:
        [command] = [
            snippet for snippet in admin.get(page).values("//pre/text()") if deed in snippet
        ]
        return cloud.run("bash", "-c", command, cwd=tmp_path).stdout

    admin.post("/console/buckets", name=bucket)
    run(f"{bucket_path}/versions", "put-bucket-versioning")
    for body in (b"1", b"2"):
        upload_object(admin, bucket, name, body)
    object_page = f"{bucket_path}/object?{urlencode({'name': name})}"
    run(admin.get(object_page).values("//td/a[contains(., 'UTC')]/@href")[-1], "copy-object")
    assert [
        version["Key"] for version in json.loads(run(object_page, "list-object"))["Versions"]
    ] == [name] * 3
    admin.post(f"{bucket_path}/delete", object=[encode_form_name(name)], sure="yes")
    run(f"{bucket_path}/versions?show=deleted", "delete-object")
    assert "None found" in admin.get(f"{bucket_path}/versions?show=deleted").main


def test_commands_use_the_domain_of_their_page(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """Commands specify the domain, because another domain's manager can create the same names."""
    cloud.run("openstack", "domain", "create", "abroad")
    for domain in ("abroad", "default"):
        cloud.run("openstack", "group", "create", "--domain", domain, "staff")
    [command] = [
        snippet
        for snippet in admin.get("/console/people").values("//pre/text()")
        if "--group" in snippet
    ]
    cloud.run("bash", "-c", command.replace("<NAME>", "staff").replace("<ROLE>", "member"))
    assert "staff member" in admin.get("/console/people").main


def test_displayed_set_mapping_command_works(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """The page shows a working alternative, because the client's own command fails."""
    admin.post("/console/providers", name="firm", issuer="https://firm.test", claim="email")
    admin.post("/console/mappings", name="later")
    command = admin.get("/console/provider/firm").values("//pre[@class='c3']/text()")[0]
    cloud.run("bash", "-c", command.replace("<MAPPING>", "later").replace("<PROTOCOL>", "openid"))
    assert admin.get("/console/provider/firm").values("//main//option[@selected]/text()") == [
        "later"
    ]
