"""Paginated list responses, with links and a truncation flag."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from urllib.parse import urlencode

from core.api.call import ApiRequest
from core.api.query import R, page_of
from core.json_types import JsonObject

PAGE_ROWS_MAX = 10_000

Render = Callable[[ApiRequest, R], JsonObject]


def collection(
    call: ApiRequest, name: str, rows: Iterable[R], render: Render[R], *filters: str
) -> JsonObject:
    """Return one page of `rows` under the key `name`, with Identity API links.

    `rows` must be sorted by ID, and `render` converts each row.

    `filters` lists the attributes that support inexact filters such as `name__contains`.
    """
    page = page_of(rows, call.query, *filters, limit_max=PAGE_ROWS_MAX)
    self_url = call.base + call.route.path.format(**call.variables)
    query = f"?{call.request.query}" if call.request.query else ""
    links: JsonObject = {"next": None, "self": self_url + query, "previous": None}
    body: JsonObject = {name: [render(call, row) for row in page.rows], "links": links}
    if page.truncated:
        fields = [field for field in call.query.fields if field[0] != "marker"]
        links["next"] = self_url + "?" + urlencode([*fields, ("marker", str(page.rows[-1]["id"]))])
        body["truncated"] = True
    return body
