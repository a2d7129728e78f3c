"""Tests of image records: creation, listing, updates, sharing, deletion and policy."""

from __future__ import annotations

import uuid

import pytest

from tests.support.services.image_harness import OCTETS, PROJECTS, ImageHarness

UNKNOWN_ID = "00000000-0000-4000-8000-000000000000"


def list_image_ids(harness: ImageHarness, query: str = "", who: str = "member") -> list[str]:
    reply = harness.call("GET", f"/v2/images{query}", who=who)
    assert reply.status == 200, reply
    return [image["id"] for image in reply.body["images"]]


def test_new_image_is_queued_and_matches_the_schema(harness: ImageHarness) -> None:
    """The response has the schema's attributes, and names the import methods and store."""
    reply = harness.call(
        "POST", "/v2/images", {"name": "one", "os_distro": "debian", "tags": ["a", "a"]}
    )
    assert reply.status == 201
    body = reply.body
    assert body["status"] == "queued"
    assert body["visibility"] == "shared"
    assert body["os_distro"] == "debian"
    assert body["tags"] == ["a"]
    assert body["owner"] == PROJECTS["demo"]
    assert body["size"] is None
    assert body["file"] == f"/v2/images/{body['id']}/file"
    assert reply.headers["location"].endswith(f"/image/v2/images/{body['id']}")
    assert (
        reply.headers["openstack-image-import-methods"] == "glance-direct,web-download,copy-image"
    )
    schema = harness.call("GET", "/v2/schemas/image").body["properties"]
    assert {name for name in schema if name not in body} == {"locations", "direct_url", "stores"}


def test_image_id_must_be_unique(harness: ImageHarness) -> None:
    """A second image with the same ID is a conflict."""
    image_id = str(uuid.uuid4())
    assert harness.image(id=image_id)["id"] == image_id
    assert harness.call("POST", "/v2/images", {"id": image_id}).status == 409


def test_image_id_cannot_have_the_ec2_id_of_another_projects_image(harness: ImageHarness) -> None:
    """An EC2 ID has only the first 17 digits of the UUID."""
    start = "12345678-1234-4234-8234-12345678901"
    assert harness.call("POST", "/v2/images", {"id": f"{start}1"}, who="member@other").status == 201
    assert harness.call("POST", "/v2/images", {"id": f"{start}2"}).status == 409
    assert harness.call("POST", "/v2/images", {"id": f"{start}2"}, who="member@other").status == 201


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"name": 1}, 400),
        ({"disk_format": "floppy"}, 400),
        ({"min_ram": -1}, 400),
        ({"min_disk": "1"}, 400),
        ({"visibility": "nobody"}, 400),
        ({"protected": "true"}, 400),
        ({"id": "one"}, 400),
        ({"tags": "a"}, 400),
        ({"p": 1}, 400),
        ({"x" * 256: "v"}, 400),
        ({"n": "v\0"}, 400),
        ({"size": 1}, 403),
        ({"status": "active"}, 403),
        ({"self": "x"}, 403),
        ({"os_glance_foo": "x"}, 403),
        ({"location": "x"}, 403),
        ([], 400),
        ("x", 400),
    ],
)
def test_invalid_image_attributes_are_rejected(
    harness: ImageHarness, body: object, status: int
) -> None:
    """Invalid values get 400, and attributes that clients may not set get 403."""
    assert harness.call("POST", "/v2/images", body).status == status


def test_only_admins_create_public_or_foreign_images(harness: ImageHarness) -> None:
    """`publicize_image` and ownership have their own rules, and readers cannot create."""
    assert harness.call("POST", "/v2/images", {"visibility": "public"}).status == 403
    assert harness.call("POST", "/v2/images", {"owner": PROJECTS["other"]}).status == 403
    assert harness.call("POST", "/v2/images", {"name": "x"}, who="reader").status == 403
    assert harness.image(who="admin", visibility="public")["visibility"] == "public"
    assert harness.call("POST", "/v2/images", {}, who=None).status == 401


def test_visibility_controls_access_to_an_image(harness: ImageHarness) -> None:
    """Public images are listed for all, and community images only on request.

    Private images are visible only to their project.
    """
    public = harness.image(who="admin", visibility="public")["id"]
    community = harness.image(visibility="community")["id"]
    private = harness.image(visibility="private")["id"]
    other = "member@other"
    assert list_image_ids(harness, who=other) == [public]
    assert set(list_image_ids(harness)) == {private, community, public}
    assert list_image_ids(harness, "?visibility=community", who=other) == [community]
    assert set(list_image_ids(harness, "?visibility=all", who=other)) == {public, community}
    assert harness.call("GET", f"/v2/images/{community}", who=other).status == 200
    assert harness.call("GET", f"/v2/images/{private}", who=other).status == 404
    assert (
        harness.call(
            "PATCH", f"/v2/images/{private}", [], headers={"content-type": "x"}, who=other
        ).status
        == 415
    )
    assert (
        harness.patch(private, {"op": "replace", "path": "/name", "value": "x"}, who=other).status
        == 404
    )
    assert harness.patch(public, {"op": "replace", "path": "/name", "value": "x"}).status == 403
    assert harness.call("DELETE", f"/v2/images/{public}").status == 403
    assert harness.call("DELETE", f"/v2/images/{private}", who=other).status == 404
    assert private in list_image_ids(harness, who="admin")


def test_both_patch_media_types_update_an_image(harness: ImageHarness) -> None:
    """The test covers replace, add, remove and pointer escapes.

    Operations apply in order and atomically.
    """
    image = harness.image(name="a", old="1")["id"]
    patched = harness.patch(
        image,
        {"op": "replace", "path": "/name", "value": "b"},
        {"op": "add", "path": "/with~1slash", "value": "2"},
        {"op": "remove", "path": "/old"},
        {"op": "replace", "path": "/tags", "value": ["t", "t", "u"]},
    )
    assert patched.status == 200
    assert patched.body["name"] == "b"
    assert patched.body["with/slash"] == "2"
    assert patched.body["tags"] == ["t", "u"]
    assert "old" not in patched.body
    failed = harness.patch(
        image,
        {"op": "replace", "path": "/name", "value": "c"},
        {"op": "remove", "path": "/absent"},
    )
    assert failed.status == 409
    assert harness.show(image)["name"] == "b"
    old = {"content-type": "application/openstack-images-v2.0-json-patch"}
    path = f"/v2/images/{image}"
    assert (
        harness.call("PATCH", path, [{"replace": "/name", "value": "d"}], headers=old).body["name"]
        == "d"
    )
    assert harness.call("PATCH", path, [{"add": "/name", "value": "e"}], headers=old).status == 409
    assert harness.call("PATCH", path, [{"add": "/p", "value": "1"}], headers=old).status == 200
    assert harness.call("PATCH", path, [{"add": "/p", "value": "1"}], headers=old).status == 409


@pytest.mark.parametrize(
    ("change", "status"),
    [
        ({"op": "move", "path": "/name", "value": "x"}, 400),
        ({"op": "replace", "path": "name", "value": "x"}, 400),
        ({"op": "replace", "path": "/name"}, 400),
        ({"op": "replace", "path": "/name/x", "value": "x"}, 400),
        ({"op": "replace", "path": "/name~2", "value": "x"}, 400),
        ({"op": "replace", "path": "//", "value": "x"}, 400),
        ({"op": "replace", "path": 1, "value": "x"}, 400),
        ({"op": "replace", "path": "/min_ram", "value": "x"}, 400),
        ({"op": "remove", "path": "/name"}, 403),
        ({"op": "replace", "path": "/status", "value": "active"}, 403),
        ({"op": "replace", "path": "/id", "value": UNKNOWN_ID}, 403),
        ({"op": "add", "path": "/os_glance_x", "value": "1"}, 403),
        ({"op": "replace", "path": "/owner", "value": "x"}, 403),
        ({"op": "replace", "path": "/visibility", "value": "public"}, 403),
        ({"op": "add", "path": "/locations/-", "value": {"url": "file:///etc/passwd"}}, 403),
        ({"op": "replace", "path": "/absent", "value": "x"}, 409),
        ("x", 400),
    ],
)
def test_invalid_patch_is_rejected(harness: ImageHarness, change: object, status: int) -> None:
    """Invalid operations, pointers and values get 400, and forbidden attributes get 403."""
    image = harness.image()["id"]
    assert harness.patch(image, change).status == status  # type: ignore[arg-type]


def test_lists_are_filtered_sorted_and_paged(harness: ImageHarness) -> None:
    """The test covers every filter type, both sort syntaxes and the pagination links."""
    for number in range(5):
        harness.image(
            b"x" * (number + 1),
            name=f"n{number}",
            min_ram=number,
            tags=[f"t{number % 2}"],
            kind=str(number % 2),
        )

    def names(query: str) -> list[str]:
        return [image["name"] for image in harness.call("GET", f"/v2/images{query}").body["images"]]

    assert names("?sort=name:asc") == [f"n{number}" for number in range(5)]
    assert names("?sort_key=size&sort_dir=desc") == [f"n{number}" for number in reversed(range(5))]
    assert names("?name=n3") == ["n3"]
    assert names("?name=in:n3,n1&sort=name:asc") == ["n1", "n3"]
    assert names("?size_min=2&size_max=3&sort=size:asc") == ["n1", "n2"]
    assert names("?min_ram=4") == ["n4"]
    assert names("?tag=t1&sort=name:asc") == ["n1", "n3"]
    assert names("?tag=t1&tag=t0") == []
    assert names("?kind=1&sort=name:asc") == ["n1", "n3"]
    assert names("?status=active&disk_format=raw&limit=1&sort=name:desc") == ["n4"]
    assert names("?created_at=lt:2001-01-01T00:00:00Z") == []
    assert len(names("?created_at=gte:2001-01-01T00:00:00Z")) == 5
    assert names("?protected=true") == []
    path, listed = "/v2/images?limit=2&sort=name:asc", []
    while path:
        page = harness.call("GET", path).body
        listed += [image["name"] for image in page["images"]]
        path = page.get("next", "")
    assert listed == [f"n{number}" for number in range(5)]


@pytest.mark.parametrize(
    "query",
    [
        "limit=x",
        "limit=-1",
        "marker=nowhere",
        "sort_key=color",
        "sort_dir=up",
        "sort=name:asc&sort_key=name",
        "sort_key=name&sort_key=id&sort_dir=asc&sort_dir=asc&sort_dir=asc",
        "visibility=nobody",
        "member_status=maybe",
        "protected=perhaps",
        "os_hidden=perhaps",
        "size_min=x",
        "created_at=zz:2001-01-01",
        "created_at=gt:yesterday",
        'name=in:"a',
        "changes-since=2001-01-01",
    ],
)
def test_invalid_list_parameters_are_rejected(harness: ImageHarness, query: str) -> None:
    """Each invalid parameter gets 400."""
    assert harness.call("GET", f"/v2/images?{query}").status == 400


def test_hidden_images_are_listed_on_request_only(harness: ImageHarness) -> None:
    """`os_hidden` removes an image from lists, but it can still be fetched by ID."""
    image = harness.image(os_hidden=True)["id"]
    assert list_image_ids(harness) == []
    assert list_image_ids(harness, "?os_hidden=true") == [image]
    assert harness.show(image)["os_hidden"] is True


def test_protected_image_cannot_be_deleted(harness: ImageHarness) -> None:
    """Deletion succeeds once the protection is removed."""
    image = harness.image(b"x", protected=True)["id"]
    assert harness.call("DELETE", f"/v2/images/{image}").status == 403
    assert (
        harness.patch(image, {"op": "replace", "path": "/protected", "value": False}).status == 200
    )
    assert harness.call("DELETE", f"/v2/images/{image}").status == 204
    assert harness.call("GET", f"/v2/images/{image}").status == 404
    assert harness.call("DELETE", f"/v2/images/{image}").status == 404


def test_sharing_requires_the_member_to_accept(harness: ImageHarness) -> None:
    """The image appears in the member's lists only after the member has accepted."""
    image = harness.image(b"x")["id"]
    path, other = f"/v2/images/{image}/members", PROJECTS["other"]
    assert harness.call("GET", f"/v2/images/{image}", who="member@other").status == 404
    assert harness.call("POST", path, {"member": other}).body["status"] == "pending"
    assert harness.call("POST", path, {"member": other}).status == 409
    assert list_image_ids(harness, who="member@other") == []
    assert list_image_ids(
        harness, "?visibility=shared&member_status=pending", who="member@other"
    ) == [image]
    assert harness.call("GET", f"/v2/images/{image}", who="member@other").status == 200
    assert harness.call("PUT", f"{path}/{other}", {"status": "accepted"}).status == 403
    assert (
        harness.call("PUT", f"{path}/{other}", {"status": "maybe"}, who="member@other").status
        == 400
    )
    assert (
        harness.call("PUT", f"{path}/{other}", {"status": "accepted"}, who="member@other").status
        == 200
    )
    assert list_image_ids(harness, who="member@other") == [image]
    assert harness.call("GET", f"/v2/images/{image}/file", who="member@other").raw == b"x"
    assert [row["member_id"] for row in harness.call("GET", path).body["members"]] == [other]
    third = harness.call("POST", path, {"member": PROJECTS["service"]})
    assert third.status == 200
    visible_members = harness.call("GET", path, who="member@other").body["members"]
    assert [row["member_id"] for row in visible_members] == [other]
    assert harness.call("GET", f"{path}/{PROJECTS['service']}", who="member@other").status == 404
    all_members = harness.call("GET", path, who="admin@other").body["members"]
    assert [row["member_id"] for row in all_members] == [other, PROJECTS["service"]]
    assert harness.call("GET", f"{path}/{PROJECTS['service']}", who="admin@other").status == 200
    spoof = harness.call(
        "PUT", f"{path}/{PROJECTS['service']}", {"status": "accepted"}, who="member@other"
    )
    assert spoof.status == 404
    assert harness.call("DELETE", f"{path}/{other}", who="member@other").status == 403
    assert harness.call("DELETE", f"{path}/{other}").status == 204
    assert harness.call("GET", f"/v2/images/{image}", who="member@other").status == 404
    private = harness.image(visibility="private")["id"]
    assert harness.call("GET", f"/v2/images/{private}/members").status == 403
    assert harness.call("POST", f"/v2/images/{private}/members", {"member": other}).status == 403


def test_tags_are_added_and_removed_individually(harness: ImageHarness) -> None:
    """A repeated PUT succeeds, and deleting a missing tag returns 404."""
    image = harness.image()["id"]
    path = f"/v2/images/{image}/tags"
    assert harness.call("PUT", f"{path}/a%20b").status == 204
    assert harness.call("PUT", f"{path}/a%20b").status == 204
    assert harness.show(image)["tags"] == ["a b"]
    assert harness.call("PUT", f"{path}/a").status == 204
    assert harness.show(image)["tags"] == ["a", "a b"]
    assert harness.call("DELETE", f"{path}/a%20b").status == 204
    assert harness.call("DELETE", f"{path}/a%20b").status == 404
    assert harness.call("PUT", f"/v2/images/{UNKNOWN_ID}/tags/x").status == 404
    assert harness.call("PUT", f"{path}/{'x' * 256}").status == 400


def test_image_can_be_deactivated_and_reactivated(harness: ImageHarness) -> None:
    """Only administrators can download a deactivated image."""
    image = harness.image(b"bytes")["id"]
    file, actions_path = f"/v2/images/{image}/file", f"/v2/images/{image}/actions"
    assert harness.call("POST", f"{actions_path}/deactivate").status == 204
    assert harness.show(image)["status"] == "deactivated"
    assert harness.call("GET", file).status == 403
    assert harness.call("GET", file, who="admin").raw == b"bytes"
    assert harness.call("POST", f"{actions_path}/reactivate").status == 204
    assert harness.call("POST", f"{actions_path}/reactivate").status == 204
    assert harness.call("GET", file).raw == b"bytes"
    queued = harness.image()["id"]
    assert harness.call("POST", f"/v2/images/{queued}/actions/deactivate").status == 400


def test_discovery_endpoints(harness: ImageHarness) -> None:
    """Version discovery needs no token, and unimplemented endpoints return 404."""
    reply = harness.call("GET", "/", who=None)
    assert reply.status == 300
    assert harness.call("GET", "/versions", who=None).status == 200
    current = [row["id"] for row in reply.body["versions"] if row["status"] == "CURRENT"]
    assert current == ["v2.17"]
    assert harness.call("GET", "/v2/info/stores").body["stores"][0]["id"] == "ringstack"
    assert harness.call("GET", "/v2/info/stores/detail").status == 403
    assert harness.call("GET", "/v2/info/stores/detail", who="admin").status == 200
    assert harness.call("GET", "/v2/cache", who="admin").status == 404
    usage = harness.call("GET", "/v2/info/usage").body["usage"]
    assert usage["image_count_total"] == {"usage": 0, "limit": -1}


def test_error_format_follows_the_accept_header(harness: ImageHarness) -> None:
    """Clients that accept JSON get JSON, and others get HTML with an escaped message."""
    path = "/v2/images/%3Cscript%3E"
    error_body = harness.call("GET", path).body
    assert error_body == {
        "message": "No image found with ID <script>",
        "code": "404 Not Found",
        "title": "Not Found",
    }
    page = harness.call("GET", path, headers={"accept": "*/*"})
    assert page.headers["content-type"].startswith("text/html")
    assert b"<h1>404 Not Found</h1>" in page.raw
    assert b"&lt;script&gt;" in page.raw


def test_cross_origin_upload_from_a_browser(harness: ImageHarness) -> None:
    """The browser sends a preflight without a token, then uploads with the user's token."""
    image = harness.image()["id"]
    origin = {"Origin": "https://dashboard.test"}
    preflight_headers = {**origin, "Access-Control-Request-Method": "PUT"}
    preflight_headers["Access-Control-Request-Headers"] = "x-auth-token,content-type"
    path = f"/v2/images/{image}/file"
    allowed = harness.call("OPTIONS", path, who=None, headers=preflight_headers)
    assert allowed.status == 204
    assert allowed.headers["access-control-allow-headers"] == "x-auth-token,content-type"
    sent = harness.call("PUT", path, raw=b"x", headers={**origin, **OCTETS})
    assert (sent.status, sent.headers["access-control-allow-origin"]) == (204, "*")


def test_owner_cannot_make_a_public_image_the_default_of_all_stacks(harness: ImageHarness) -> None:
    public = harness.image(who="admin", visibility="public", owner=PROJECTS["demo"])["id"]
    rename = {"op": "replace", "path": "/name", "value": "guest"}
    for change in rename, {"op": "add", "path": "/ssm_parameter", "value": "/aws/service/"}:
        assert harness.patch(public, change).status == 403
        assert harness.patch(harness.image()["id"], change).status == 200
        assert harness.patch(public, change, who="admin").status == 200
    assert harness.patch(public, rename | {"value": "other"}).status == 200
