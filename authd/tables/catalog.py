"""Catalog tables: regions, services and endpoints."""

from __future__ import annotations

from typing import Annotated, TypedDict

from authd.tables.metadata import metadata
from core.json_types import JsonObject
from core.sql.table import Id, Name, Text, column, define_table, reference


class RegionRow(TypedDict):
    """A region, which groups endpoints by location."""

    id: Annotated[Name, column(primary_key=True)]
    parent_region_id: Annotated[Name | None, reference("identity_region.id", ondelete=None)]
    description: Text
    extra: JsonObject


region = define_table("identity_region", metadata, RegionRow)


class ServiceRow(TypedDict):
    """A service in the catalog."""

    id: Id
    type: Name
    enabled: bool
    extra: JsonObject  # Includes the name and description.


service = define_table("identity_service", metadata, ServiceRow)


class EndpointRow(TypedDict):
    """The URL of a service for one interface and region."""

    id: Id
    service_id: Annotated[str, reference("identity_service.id")]
    region_id: Annotated[Name | None, reference("identity_region.id", ondelete=None)]
    interface: Annotated[str, column(8)]
    url: Text
    enabled: bool
    extra: JsonObject


endpoint = define_table("identity_endpoint", metadata, EndpointRow)
