"""Fuzz tests that send almost valid requests to each service and expect no 500."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.api_fuzzer import ApiFuzzer
from tests.support.services.compute_harness import IMAGE, ComputeHarness
from tests.support.services.identity_harness import IdentityHarness
from tests.support.services.image_harness import ImageHarness
from tests.support.services.network_harness import NetworkHarness

REQUEST_COUNT = 250
PATCH = {"content-type": "application/openstack-images-v2.1-json-patch"}
NETWORK: dict[str, Any] = {
    "networks": {"network": {"name": "a", "mtu": 1400, "router:external": True}},
    "subnets": {
        "subnet": {
            "network_id": "{network_id}",
            "ip_version": 4,
            "cidr": "10.1.0.0/24",
            "allocation_pools": [{"start": "10.1.0.10", "end": "10.1.0.20"}],
            "host_routes": [{"destination": "10.9.0.0/24", "nexthop": "10.1.0.9"}],
        }
    },
    "ports": {
        "port": {
            "network_id": "{network_id}",
            "fixed_ips": [{"subnet_id": "{subnet_id}", "ip_address": "10.1.0.15"}],
            "allowed_address_pairs": [{"ip_address": "10.1.0.0/28"}],
            "extra_dhcp_opts": [{"opt_name": "mtu", "opt_value": "1400"}],
        }
    },
    "routers": {"router": {"external_gateway_info": {"network_id": "{network_id}"}}},
    "floatingips": {"floatingip": {"floating_network_id": "{network_id}"}},
}
SERVER = {
    "name": "a",
    "flavorRef": "1",
    "imageRef": IMAGE,
    "networks": "none",
    "metadata": {"a": "b"},
    "user_data": "YWJj",
    "config_drive": True,
    "tags": ["a"],
}
USER = {"name": "u", "password": "p" * 8, "options": {"multi_factor_auth_rules": [["password"]]}}
IMAGE_BODY = {"name": "a", "disk_format": "raw", "container_format": "bare", "tags": ["a"]}
Call = Callable[[str, str, Any], Any]


def network_target(directory: Path) -> tuple[Any, Call, list[Any]]:
    harness = NetworkHarness(directory)
    valid_requests = [("POST", f"/v2.0/{plural}", body) for plural, body in NETWORK.items()]
    return (
        harness,
        lambda method, path, body: harness.call(method, f"/{path}", body, who="admin"),
        valid_requests,
    )


def compute_target(directory: Path) -> tuple[Any, Call, list[Any]]:
    harness = ComputeHarness(directory)
    valid_requests = [("POST", "/v2.1/servers", {"server": SERVER})]
    return (
        harness,
        lambda *arguments: harness.call(*arguments, who="admin", prefix="/compute"),
        valid_requests,
    )


def identity_target(directory: Path) -> tuple[Any, Call, list[Any]]:
    harness = IdentityHarness(directory)
    token = harness.token("system")
    return (
        harness,
        lambda *arguments: harness.call(*arguments, token=token),
        [("POST", "/v3/users", USER)],
    )


def image_target(directory: Path) -> tuple[Any, Call, list[Any]]:
    harness = ImageHarness(directory)
    valid_requests = [
        ("POST", "/v2/images", IMAGE_BODY),
        ("PATCH", "/v2/images/{image_id}", [{"op": "add", "path": "/a~1b", "value": "x"}]),
    ]

    def call(method: str, path: str, body: Any) -> Any:
        headers = PATCH if method == "PATCH" else None
        return harness.call(method, path, body, who="admin", headers=headers)

    return harness, call, valid_requests


@pytest.mark.parametrize("make", [network_target, compute_target, identity_target, image_target])
def test_fuzzed_requests_cause_no_server_error(
    make: Callable[[Path], tuple[Any, Call, list[Any]]], tmp_path: Path
) -> None:
    """Requests run as an administrator, to reach the most code."""
    harness, call, valid_requests = make(tmp_path)
    fuzzer = ApiFuzzer(5, harness.app.table.routes, valid_requests)
    for _ in range(REQUEST_COUNT):
        request_args = fuzzer.request()
        reply = call(*request_args)
        assert reply.status < 500 or reply.status == 501, request_args
        fuzzer.learn(reply.body)
    harness.close()
