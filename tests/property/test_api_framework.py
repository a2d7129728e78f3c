"""Fuzz tests of API routing, queries, schemas and bodies. Each must succeed or raise a Fault."""

from __future__ import annotations

from typing import Annotated, Any, Literal, Required, TypedDict

from hypothesis import given
from hypothesis import strategies as st

from authd.login.scope import parse_scope
from core.api.app import decode_body
from core.api.fault import Fault
from core.api.fields import UNIQUE, Name, Url
from core.api.listing import page_of
from core.api.query import Query
from core.api.route import PUBLIC, Route, RouteTable
from core.api.validation import between, closed, length, validate
from core.http.server import Request
from core.json_types import JsonObject

JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text()),
    lambda inner: st.one_of(st.lists(inner, max_size=4), st.dictionaries(st.text(), inner)),
    max_leaves=10,
)


async def noop_handler(call: Any) -> None:
    del call


TABLE = RouteTable(
    [
        Route("GET", "/v3/users", PUBLIC, noop_handler),
        Route("POST", "/v3/users", PUBLIC, noop_handler),
        Route("GET", "/v3/users/{user_id}", PUBLIC, noop_handler),
        Route("GET", "/v3/users/me", PUBLIC, noop_handler),
        Route("PUT", "/v3/users/{user_id}/roles/{role_id}", PUBLIC, noop_handler),
        Route("GET", "/", PUBLIC, noop_handler),
    ]
)
SEGMENT = st.one_of(
    st.sampled_from(["v3", "users", "me", "roles", "", "..", "%2F", "%ff", "%00"]),
    st.text(max_size=5),
)


@given(
    method=st.sampled_from(["GET", "HEAD", "PUT", "POST", "X"]), parts=st.lists(SEGMENT, max_size=7)
)
def test_any_path_matches_route_or_raises_fault(method, parts):
    """The only faults are 400, 404 and 405, and path variables never contain NUL."""
    try:
        match = TABLE.find(method, "/" + "/".join(parts))
    except Fault as fault:
        status = fault.status
        match = None
    else:
        status = 0
    assert status in {0, 400, 404, 405}
    if match is not None:
        assert match.route.method == method or (method == "HEAD" and match.route.method == "GET")
        assert not any("\0" in value for value in match.variables.values())


def test_fixed_segments_win_and_trailing_slash_is_ignored():
    """`/users/me` is not a user named "me", and an encoded slash is part of a name."""
    assert TABLE.find("GET", "/v3/users/me").route.path == "/v3/users/me"
    assert TABLE.find("GET", "/v3/users/").route.path == "/v3/users"
    assert TABLE.find("GET", "").route.path == "/"
    assert TABLE.find("GET", "/v3/users/a%2Fb").variables == {"user_id": "a/b"}


@given(raw=st.text(st.characters(codec="ascii", exclude_categories=["Cc"]), max_size=60))
def test_any_query_parses_or_returns_400(raw):
    """Pagination must not fail on any query either."""
    rows = [{"id": f"{number:03}", "name": f"n{number}"} for number in range(5)]
    try:
        query = Query(raw)
        page = page_of(rows, query, "name", limit_max=3)
    except Fault as fault:
        status = fault.status
    else:
        status = 0
        assert len(page.rows) <= 3
    assert status in {0, 400}


@given(limit=st.integers(1, 7), count=st.integers(0, 20))
def test_pages_concatenate_to_full_list(limit, count):
    """Each row appears once and in order, for any limit."""
    rows = [{"id": f"{number:03}"} for number in range(count)]
    listed_ids: list[str] = []
    marker = ""
    while True:
        raw = f"limit={limit}" + (f"&marker={marker}" if marker else "")
        page = page_of(rows, Query(raw), limit_max=100)
        listed_ids += [row["id"] for row in page.rows]
        if not page.has_more:
            break
        marker = page.rows[-1]["id"]
    assert listed_ids == [row["id"] for row in rows]


@closed
class Sample(TypedDict, total=False):
    name: Required[Name]
    enabled: bool
    count: Annotated[int, between(0, 9)]
    kind: Literal["a", "b"]
    tags: Annotated[list[Annotated[str, length(1, 3)]], length(0, 2), UNIQUE]
    more: JsonObject | None
    url: Url


@given(value=JSON)
def test_any_json_matches_schema_or_returns_400(value):
    """No other exception is raised, and the error message is short."""
    try:
        validate(value, Sample, "thing")
    except Fault as fault:
        assert_bad_request(fault)
    else:
        assert isinstance(value, dict)


def assert_bad_request(fault: Fault) -> None:
    assert fault.status == 400
    assert len(fault.message) < 2000


@given(raw=st.one_of(st.binary(max_size=100), JSON.map(str).map(str.encode)))
def test_any_body_decodes_to_object_or_returns_400(raw):
    try:
        body = decode_body(Request("POST", "/", "", {}), raw)
    except Fault as fault:
        assert_bad_request(fault)
    else:
        assert isinstance(body, dict)


@given(value=JSON)
def test_any_login_scope_parses_or_returns_400(value):
    try:
        scope = parse_scope(value)
    except Fault as fault:
        assert_bad_request(fault)
    else:
        assert scope.kind in {"", "project", "domain", "system", "trust", "unscoped"}
