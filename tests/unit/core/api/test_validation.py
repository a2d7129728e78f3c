"""Validation of request bodies against TypedDicts."""

from __future__ import annotations

from typing import Annotated, Literal, Required, TypedDict

import pytest

from core.api.fault import Fault
from core.api.fields import NOT_EMPTY, UNIQUE, Flag, Integer, IpAddress, Name, Uuid
from core.api.validation import (
    InvalidField,
    between,
    closed,
    length,
    matches,
    since,
    until,
    validate,
)


@closed
class Nic(TypedDict, total=False):
    port: Uuid | None
    address: IpAddress
    tag: Annotated[Name, since((2, 42))]


class Server(TypedDict, total=False):
    name: Required[Name]
    count: Annotated[Integer, between(1, 10)]
    size: int
    locked: Flag | None
    strict: bool
    networks: list[Nic] | Literal["auto", "none"]
    tags: Annotated[list[str], UNIQUE, since((2, 52))]
    files: Annotated[list[str], until((2, 57))]
    metadata: dict[Annotated[str, matches("[a-z]+")], Annotated[str, length(0, 3)]]
    nic: Annotated[Nic, NOT_EMPTY]


def test_values_are_coerced_and_unknown_keys_are_kept() -> None:
    body = {"name": "a", "count": "3", "locked": "On", "networks": "auto", "other": [1]}
    assert validate(body, Server) == {**body, "count": 3, "locked": True}
    assert body["count"] == "3"
    assert validate({"name": "a", "locked": None}, Server)["locked"] is None


def test_keys_of_other_microversions_do_not_reach_the_handler() -> None:
    body = {"name": "a", "tags": ["x"], "files": ["y"]}
    assert set(validate(body, Server, version=(2, 51))) == {"name", "files"}
    assert set(validate(body, Server, version=(2, 52))) == {"name", "files", "tags"}
    assert set(validate(body, Server, version=(2, 57))) == {"name", "tags"}
    with pytest.raises(Fault, match="'tag' was unexpected"):
        validate({"tag": "x"}, Nic, version=(2, 41))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": ""}, "'server.name': is too short"),
        ({"name": "x" * 256}, "'server.name': is too long (the maximum length is 255)"),
        ({"name": " "}, "'server.name': does not match the required pattern"),
        ({"name": "a\0"}, "'server.name': contains a NUL character"),
        ({"name": None}, "'server.name': is not of type 'string'"),
        ({"count": "11"}, "'server.count': is greater than the maximum of 10"),
        ({"count": 0}, "'server.count': is less than the minimum of 1"),
        ({"count": True}, "'server.count': is not of type 'integer'"),
        ({"size": "1"}, "'server.size': is not of type 'integer'"),
        ({"size": 2**63}, "'server.size': is out of range"),
        ({"strict": "true"}, "'server.strict': is not of type 'boolean'"),
        ({"locked": "maybe"}, "'server.locked': is not of type 'boolean | null'"),
        ({"networks": "all"}, "'server.networks': 'all' is not one of the allowed values"),
        ({"networks": [{}, {"port": "x"}]}, "'server.networks[1].port': is not a 'uuid'"),
        ({"networks": [{"port": 1}]}, "'server.networks[0].port': is not of type"),
        ({"networks": [{"address": "x"}]}, "is not an IP address"),
        ({"networks": [{"colour": 1}]}, "('colour' was unexpected)"),
        ({"tags": ["a", "a"]}, "'server.tags': has non-unique elements"),
        ({"metadata": {"a\n": "x"}}, "does not match the required pattern"),
        ({"metadata": {"a": "long"}}, "is too long"),
        ({"nic": {}}, "does not have enough properties"),
    ],
)
def test_invalid_value_is_reported_with_its_path(fields: dict, message: str) -> None:
    with pytest.raises(Fault) as raised:
        validate({"name": "a", **fields}, Server, "server")
    assert raised.value.status == 400
    assert message in raised.value.message


def test_missing_key_is_reported() -> None:
    with pytest.raises(Fault, match="'name' is a required property of 'server'"):
        validate({}, Server, "server")


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({}, ("missing", ("name",), "")),
        ({"name": ""}, ("invalid", ("name",), "is too short")),
        ({"name": "a", "nic": {"colour": 1}}, ("unknown", ("nic", "colour"), "")),
        (
            {"name": "a", "networks": [{}, {"port": "x"}]},
            ("invalid", ("networks", 1, "port"), "is not a 'uuid'"),
        ),
        (
            {"name": "a", "tags": ["x", 1]},
            ("invalid", ("tags", 1), "is not of type 'string'"),
        ),
        (
            {"name": "a", "metadata": {"a": 1}},
            ("invalid", ("metadata", "[...]"), "is not of type 'string'"),
        ),
    ],
)
def test_faults_have_a_kind_a_path_and_a_reason(body: object, expected: object) -> None:
    with pytest.raises(InvalidField) as caught:
        validate(body, Server)
    assert (caught.value.kind, caught.value.path, caught.value.reason) == expected
