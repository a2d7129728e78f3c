"""Tests that S3 and Swift make the same authorisation decisions.

The table was written by hand from the documentation of both APIs.
"""

from __future__ import annotations

import asyncio

import pytest

from core.aws.principal import canonical_id
from proxy.large_objects import Segment, encode_manifest
from store.record import Draft, ObjectName
from tests.unit.proxy.callers import CALLERS, NUMBERS, OWNER_ACCOUNT, create_store, policy

PUBLIC = {"swift:read": ".r:*,.rlistings"}
BLOCK = {"s3:public-access-block": "0101"}
READ_ACL = {"s3:acl": "READ=AllUsers"}
ALL = "get list put delete"
# Container attributes, and the operations that each of `CALLERS` may perform.
TABLE = {
    "no grant": ({}, ALL, "", "", ""),
    "a list by names": ({"swift:read": "partner:sam"}, ALL, "get list", "", ""),
    "a list by ids": ({"swift:write": "partner:id-sam-default"}, ALL, "put delete", "", ""),
    "a public list": (PUBLIC, ALL, "get list", "get list", "get list"),
    "a public list without names": ({"swift:read": ".r:*"}, ALL, "get", "get", "get"),
    "a public list ignored": (PUBLIC | BLOCK, ALL, "", "", ""),
    "a list for all with a token": ({"swift:write": "*:*"}, ALL, "put delete", "put delete", ""),
    "that ignored": ({"swift:write": "*:*"} | BLOCK, ALL, "", "", ""),
    "a list by names beside a block": (
        {"swift:read": "partner:sam"} | BLOCK, ALL, "get list", "", "",
    ),
    "S3's public list": (READ_ACL, ALL, "list", "list", "list"),
    "S3's public list ignored": (READ_ACL | BLOCK, ALL, "", "", ""),
    "S3's list for a project": (
        {"s3:acl": f"WRITE={canonical_id('AUTH_partner')}"}, ALL, "put", "", "",
    ),
    "a policy allows one": (policy(principal={"AWS": "partner"}), ALL, ALL, "", ""),
    "a policy allows all to read": (policy(action="s3:GetObject"), ALL, "get", "get", "get"),
    "that restricted": (policy(action="s3:GetObject") | BLOCK, ALL, "", "", ""),
    "a policy denies": (policy("Deny"), "", "", "", ""),
    "a policy denies what lists give": (
        policy("Deny", action="s3:GetObject") | PUBLIC, "list put delete", "list", "list", "list",
    ),
    "a policy denies one": (
        policy("Deny", {"AWS": "partner"}) | PUBLIC, ALL, "", "get list", "get list",
    ),
    "a policy denies one by digits": (
        policy("Deny", {"AWS": NUMBERS["AUTH_partner"]}) | PUBLIC, ALL, "", "get list", "get list",
    ),
    "a policy on the caller's digits": (
        policy("Deny",
               Condition={"StringEquals": {"aws:PrincipalAccount": NUMBERS["AUTH_partner"]}})
        | PUBLIC,
        ALL, "", "get list", "get list",
    ),
    "a policy on the owner's digits": (
        policy(Condition={"StringEquals": {"s3:ResourceAccount": NUMBERS[OWNER_ACCOUNT]}}),
        ALL, ALL, ALL, ALL,
    ),
    "a policy on the address": (
        policy(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}), ALL, ALL, ALL, ALL,
    ),
    "a policy on another address": (
        policy("Deny", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}), "", "", "", "",
    ),
    "an unreadable policy": ({"s3:policy": "{"} | PUBLIC, "", "", "", ""),
}  # fmt: skip


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_dynamic_large_object_requires_list_permission(dialect: str) -> None:
    """The object's content is determined by a listing."""
    for acl, permitted in ((".r:*", False), (".r:*,.rlistings", True)):
        harness = create_store({"swift:read": acl})
        dlo_attributes = {"swift:dlo": "b/k"}
        draft = Draft("a/b", dlo_attributes, etag="e" * 32)
        asyncio.run(harness.store.put_bytes(ObjectName(OWNER_ACCOUNT, "b", "all"), b"", draft))
        assert (harness.status(dialect, "anonymous", "GET", "all") == 200) == permitted


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_replaced_segment_requires_permission_to_read_versions(dialect: str) -> None:
    """Otherwise a manifest would expose data that its reader cannot read directly."""
    for action, permitted in (
        ("s3:GetObject", False),
        (["s3:GetObject", "s3:GetObjectVersion"], True),
    ):
        harness = create_store(policy(action=action))
        put = harness.store.put_bytes
        body = encode_manifest([Segment("/b/k", 1, "e" * 32)])
        manifest_draft = Draft("a/b", {"swift:slo": "1"}, etag=f"{'e' * 32}-{'f' * 32}", size=1)
        asyncio.run(harness.store.update_container(OWNER_ACCOUNT, "b", {"versioning": "enabled"}))
        asyncio.run(put(ObjectName(OWNER_ACCOUNT, "b", "all"), body, manifest_draft))
        assert harness.status(dialect, "other", "GET", "all") == 200
        asyncio.run(
            put(ObjectName(OWNER_ACCOUNT, "b", "k"), b"new", Draft("a/b", {}, etag="d" * 32))
        )
        assert (harness.status(dialect, "other", "GET", "all") == 200) == permitted
        assert harness.status(dialect, "owner", "GET", "all") == 200


@pytest.mark.parametrize("case", TABLE)
def test_both_apis_make_the_same_decisions(case: str) -> None:
    """The operations in the table are allowed, and all others are denied."""
    attributes, *allowed = TABLE[case]
    requests = {
        "get": ("GET", "k"),
        "list": ("GET", ""),
        "put": ("PUT", "new"),
        "delete": ("DELETE", "k"),
    }
    for caller, permitted in zip(CALLERS, allowed, strict=True):
        for operation, request in requests.items():
            statuses = {
                d: create_store(attributes).status(d, caller, *request) for d in ("s3", "swift")
            }
            denied = {401, 403}.issuperset(statuses.values())
            passed = all(status < 300 for status in statuses.values())
            assert (passed, denied) == (
                operation in permitted.split(),
                operation not in permitted.split(),
            ), (
                caller,
                operation,
                statuses,
            )
