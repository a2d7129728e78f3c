"""Tests for uploads, ACLs and missing keys with callers other than the owner."""

from __future__ import annotations

import pytest

from core.aws.principal import canonical_id
from tests.unit.proxy.callers import OWNER_ACCOUNT
from tests.unit.proxy.harness import BOUNDARY_TYPE, allow, deny, form

PARTNER, THIRD = canonical_id("AUTH_partner"), canonical_id("AUTH_third")


def grant_write(cloud, how: str) -> None:
    if how == "acl":
        grants = {"x-amz-grant-write": f"id={PARTNER},id={THIRD}"}
        assert cloud.s3("PUT", "bkt?acl", grants).status == 200
    else:
        assert cloud.set_policy(allow("s3:PutObject")).status == 204
    if how == "policy, owner enforced":
        cloud.configure({"s3:ownership": "BucketOwnerEnforced"})


@pytest.mark.parametrize("how", ["acl", "policy", "policy, owner enforced"])
def test_only_the_initiator_and_the_bucket_owner_manage_an_upload(cloud, how):
    grant_write(cloud, how)
    upload = cloud.start_upload("k", who="other")
    assert cloud.s3("PUT", "bkt/k", body=b"x", who="third").status == 200
    for method in ("GET", "DELETE"):  # Owning the object at the key gives no right to the upload.
        assert cloud.s3(method, upload, who="third").status == 403
    owner = canonical_id(OWNER_ACCOUNT) if "enforced" in how else PARTNER
    listings = [cloud.s3("GET", upload, who="other"), cloud.s3("GET", upload)]
    for listing in (*listings, cloud.s3("GET", "bkt?uploads")):
        assert listing.elements("Initiator") == [
            f"<ID>{PARTNER}</ID><DisplayName>sam</DisplayName>"
        ]
        assert owner in listing.elements("Owner")[0]
    assert cloud.s3("DELETE", upload, who="other").status == 204


def test_a_deny_applies_to_the_initiator(cloud):
    cloud.set_policy(allow("s3:PutObject"), deny("s3:AbortMultipartUpload"))
    assert cloud.s3("DELETE", cloud.start_upload("k", who="other"), who="other").status == 403


def test_a_grantee_reads_the_attributes_of_its_own_object(cloud):
    grant_write(cloud, "acl")
    cloud.s3("PUT", "bkt/k", body=b"x", who="other")
    for caller, status in (("other", 200), ("third", 403)):
        headers = {"x-amz-object-attributes": "ETag"}
        assert cloud.s3("GET", "bkt/k?attributes", headers, who=caller).status == status


def test_listing_does_not_show_the_callers_name_as_the_owners(cloud):
    cloud.s3("PUT", "bkt/k", body=b"x")
    cloud.set_policy(allow("s3:ListBucket"))
    assert cloud.s3("GET", "bkt", who="other").elements("DisplayName") == []


@pytest.mark.parametrize("acl", ["public-read", "private", "bucket-owner-full-control"])
def test_an_anonymous_upload_to_a_public_bucket_may_set_an_acl(cloud, acl):
    cloud.s3("PUT", "bkt?acl", {"x-amz-acl": "public-read-write"})
    assert cloud.s3("PUT", "bkt/a", {"x-amz-acl": acl}, b"x", who="").status == 200
    assert (
        cloud.s3("POST", "bkt", BOUNDARY_TYPE, form({"key": "b", "acl": acl}, "f"), "").status
        == 204
    )
    for key in "ab":
        assert cloud.s3("GET", f"bkt/{key}", who="").status == (200 if "public" in acl else 403)


def test_an_anonymous_acl_needs_a_write_grant_and_no_deny(cloud):
    public = {"x-amz-acl": "public-read"}
    cloud.set_policy(allow("s3:PutObject"))
    assert cloud.s3("PUT", "bkt/k", public, b"x", who="").status == 403
    cloud.s3("PUT", "bkt?acl", {"x-amz-acl": "public-read-write"})
    cloud.set_policy(deny("s3:PutObjectAcl"))
    assert cloud.s3("PUT", "bkt/k", public, b"x", who="").status == 403


@pytest.mark.parametrize("ownership", ["ObjectWriter", "BucketOwnerEnforced"])
@pytest.mark.parametrize("may_read", [False, True])
def test_list_permission_decides_between_404_and_403(cloud, ownership, may_read):
    cloud.s3("PUT", "bkt/inbox/there", body=b"x")
    cloud.s3("PUT", "mine", who="other")
    cloud.configure({"s3:ownership": ownership})
    listing = allow("s3:ListBucket", StringLike={"s3:prefix": "inbox/*"})
    cloud.set_policy(listing, *([allow("s3:GetObject")] if may_read else []))
    expected = {"inbox/none": 404, "secret/none": 403, "inbox/there": 200 if may_read else 403}
    for key, status in expected.items():
        for method in ("GET", "HEAD"):
            assert cloud.s3(method, f"bkt/{key}", who="other").status == status
        source = {"x-amz-copy-source": f"bkt/{key}"}
        assert cloud.s3("PUT", "mine/copy", source, who="other").status == status
