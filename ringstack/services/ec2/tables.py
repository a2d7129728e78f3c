"""The tables of the EC2 service. They hold nothing that another service holds."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.json_types import JsonObject
from core.sql.table import Text, column, define_table, new_metadata

Key = Annotated[str, column(primary_key=True)]


class RecordRow(TypedDict):
    """A resource that only EC2 has, or the EC2 attributes of an OpenStack resource.

    `id` is the resource's UUID, and `kind` is the name of its `ec2.mapping.ids.Kind`.
    """

    project_id: Key
    id: Key
    kind: str
    data: JsonObject
    created_us: int


class ClientTokenRow(TypedDict):
    """The response to a request with a client token, which a repeated request gets again."""

    project_id: Key
    token_digest: Key
    request_digest: str
    response: Text
    created_us: int


metadata = new_metadata()
record = define_table("ec2_record", metadata, RecordRow)
client_token = define_table("ec2_client_token", metadata, ClientTokenRow)
