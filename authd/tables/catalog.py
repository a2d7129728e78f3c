"""Catalog tables: regions, services and endpoints."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from authd.tables.metadata import metadata
from core.sql.table import Id, Name, Text, column, define_table, reference


class RegionRow(TypedDict):
    """A row of `identity_region`."""

    id: Annotated[Name, column(primary_key=True)]
    parent_region_id: Annotated[Name | None, reference("identity_region.id", ondelete=None)]
    description: Text
    extra: Any


region = define_table("identity_region", metadata, RegionRow)


class ServiceRow(TypedDict):
    """A row of `identity_service`."""

    id: Id
    type: Name
    enabled: bool
    extra: Any  # Includes the name and description.


service = define_table("identity_service", metadata, ServiceRow)


class EndpointRow(TypedDict):
    """A row of `identity_endpoint`."""

    id: Id
    service_id: Annotated[str, reference("identity_service.id")]
    region_id: Annotated[Name | None, reference("identity_region.id", ondelete=None)]
    interface: Annotated[str, column(8)]
    url: Text
    enabled: bool
    extra: Any


endpoint = define_table("identity_endpoint", metadata, EndpointRow)
