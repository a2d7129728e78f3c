"""Default endpoints in a catalog that several nodes serve."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from authd.bootstrap import mark_default_endpoints
from authd.default_endpoints import DEFAULT_URL, origins_for
from core.installation import Config
from tests.support.services.identity_harness import (
    ADMIN_PROJECT,
    IdentityHarness,
    basic_catalog,
    create_app,
)

FIRST = Config("cloud", "cloud.test", 8080, 5000, "us-east-1", (), 1, "node1")
SECOND = Config("cloud", "10.0.0.2", 8082, 5002, "us-east-1", (), 1, "node2")
ACCOUNT = f"/v1/AUTH_{ADMIN_PROJECT}"
STORED = {"http://cloud.test:5000/identity", f"http://cloud.test:8080{ACCOUNT}"}


@pytest.fixture
def second(tmp_path: Path) -> Iterator[IdentityHarness]:
    """Serve the catalog that the first node created, with the settings of the second node."""
    harness = IdentityHarness(tmp_path)
    service = dataclasses.replace(harness.authority, node_config=SECOND)
    harness.app = create_app(service, "http://10.0.0.2:5002")
    yield harness
    harness.close()


def urls_at(harness: IdentityHarness, host: str) -> set[str]:
    """Return the catalog URLs in a token validation that carries this Host header."""
    token = harness.token("admin")
    headers = {"Host": host, "X-Subject-Token": token}
    body = harness.call("GET", "/v3/auth/tokens", token=token, headers=headers).body
    return {
        endpoint["url"] for entry in body["token"]["catalog"] for endpoint in entry["endpoints"]
    }


def test_the_catalog_names_the_address_that_the_client_reached(second: IdentityHarness) -> None:
    """A forged Host header reaches neither the cache nor the database, and a set URL stays."""
    second.run(mark_default_endpoints(second.authority, second.plan, FIRST))
    own_urls = {"http://10.0.0.2:5002/identity", f"http://10.0.0.2:8082{ACCOUNT}"}
    assert urls_at(second, "evil.test:5002") == {
        url.replace("10.0.0.2", "evil.test") for url in own_urls
    }
    assert urls_at(second, "10.0.0.2:5002") == own_urls
    assert urls_at(second, "evil.test/$(user_id)s") == own_urls

    endpoints = second.admin("GET", "/v3/endpoints").body["endpoints"]
    assert not any(DEFAULT_URL in endpoint for endpoint in endpoints)
    renamed, pinned, _ = (
        f"/v3/endpoints/{row['id']}" for row in endpoints if row["url"].endswith("/identity")
    )
    body = {"endpoint": {"name": "renamed", DEFAULT_URL: "forged"}}
    second.call("PATCH", renamed, body, token=second.token("admin"), headers={"Host": "evil.test"})
    assert urls_at(second, "10.0.0.2:5002") == own_urls

    second.admin("PATCH", pinned, {"endpoint": {"url": "http://cloud.test:5000/identity"}})
    second.run(mark_default_endpoints(second.authority, second.plan, FIRST))
    assert urls_at(second, "10.0.0.2:5002") == {*own_urls, "http://cloud.test:5000/identity"}


def test_a_public_url_applies_on_all_nodes_until_it_is_removed(second: IdentityHarness) -> None:
    public = msgspec.structs.replace(
        FIRST, public_url="http://cloud.test:5000", public_object_url="http://cloud.test:8080"
    )
    second.run(mark_default_endpoints(second.authority, second.plan, public))
    assert urls_at(second, "10.0.0.2:5002") == STORED

    direct = second.plan._replace(
        catalog=basic_catalog("http://a:1/identity", "http://a:2/v1/AUTH_$(project_id)s")
    )
    moved = msgspec.structs.replace(FIRST, former=("cloud.test:5000", "cloud.test:8080"))
    second.run(mark_default_endpoints(second.authority, direct, moved))
    assert urls_at(second, "10.0.0.2:5002").isdisjoint(STORED)


@pytest.mark.parametrize(
    ("settings", "reached", "expected"),
    [
        ({}, "https://[fd00::2]:5002", ("https://[fd00::2]:5002", "https://[fd00::2]:8082")),
        ({}, "https://proxy", ("https://proxy", "http://10.0.0.2:8082")),
        ({}, "http://[fd00::2]", ("http://[fd00::2]", "http://10.0.0.2:8082")),
        ({"listen": "::"}, "https://proxy", ("https://proxy", "http://proxy:8082")),
        ({"public_url": "http://vip:5002"}, "http://evil", ("http://vip:5002", "http://vip:8082")),
        ({"public_object_url": "https://s3"}, "http://a:5002", ("http://a:5002", "https://s3")),
    ],
)
def test_origins(settings: dict[str, Any], reached: str, expected: tuple[str, str]) -> None:
    assert origins_for(msgspec.structs.replace(SECOND, **settings), reached) == expected
