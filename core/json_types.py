"""The type of JSON objects that have no fixed keys. Pure."""

from __future__ import annotations

from typing import Any

# For documents whose keys the client or a template chooses, and for response bodies. Table rows,
# request bodies and JSON columns with known keys have their own TypedDict instead.
JsonObject = dict[str, Any]
