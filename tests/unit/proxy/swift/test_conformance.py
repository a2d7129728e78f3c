"""Tests that the Swift conformance page matches the routing table and /info."""

from __future__ import annotations

import pathlib

from proxy.swift import app as swift_app

PAGE = pathlib.Path(__file__).parents[4] / "docs" / "reference/conformance-swift.md"
TABLES = {
    "account": swift_app.ACCOUNT_HANDLERS,
    "container": swift_app.CONTAINER_HANDLERS,
    "object": swift_app.OBJECT_HANDLERS,
}


def conformance_rows():
    for line in PAGE.read_text().splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if len(cells) == 3 and cells[1].startswith(("yes", "no")):
            yield cells[0], cells[1]


def test_page_lists_exactly_the_routed_operations_as_implemented():
    listed = dict(conformance_rows())
    for level, table in TABLES.items():
        for method in table:
            assert f"{method} {level}" in listed
        for operation, support in listed.items():
            method, _, target = operation.partition(" ")
            if target == level and method != "OPTIONS" and support == "yes":
                assert method in table
    for path in ("GET /info", "GET /healthcheck", "GET /auth/v1.0"):
        assert listed[path] == "yes"


def test_page_lists_info_features_as_implemented(swift):
    listed = dict(conformance_rows())
    feature_titles = {
        "slo": "Static large objects",
        "dlo": "Dynamic large objects",
        "bulk_delete": "Bulk delete",
        "bulk_upload": "Bulk upload",
        "tempurl": "Temporary URLs",
        "formpost": "Form uploads",
        "staticweb": "Static web",
        "symlink": "Symbolic links",
        "container_quotas": "Container quotas",
        "account_quotas": "Account quotas",
        "tempauth": "Account ACLs",
        "object_versioning": "Object versioning",
        "versioned_writes": "Archives of older versions",
    }
    info = swift.request("GET", "/info").json()
    assert set(info) == {"swift", *feature_titles}
    for feature in feature_titles.values():
        assert listed[feature] == "yes"
