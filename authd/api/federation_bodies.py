"""Request bodies of the `/v3/OS-FEDERATION` API."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from authd.api.attributes import IdText, RequiredText
from authd.tables.mapping_rule import MappingRules
from core.api.fields import NOT_EMPTY, UNIQUE, Identifier, Url
from core.api.validation import between, closed, length, matches, wrapped

MINUTES_MAX = 60 * 24 * 365

ClientId = Annotated[str, length(1, 64), matches(r"[A-Za-z0-9_.-]+")]


class _Resource(TypedDict, total=False):
    id: IdText  # Some clients repeat the ID from the path.


@closed
class IdentityProvider(_Resource, total=False):
    """A request that creates or updates an identity provider."""

    description: str | None
    enabled: bool
    domain_id: Identifier | None
    remote_ids: Annotated[list[RequiredText], length(0, 100), UNIQUE] | None
    authorization_ttl: Annotated[int, between(0, MINUTES_MAX)] | None


@closed
class Mapping(_Resource):
    """A request that creates or replaces a mapping."""

    rules: MappingRules
    schema_version: NotRequired[Annotated[str, length(1, 5)] | None]


@closed
class NewProtocol(_Resource):
    """A request that creates a protocol."""

    mapping_id: IdText
    remote_id_attribute: NotRequired[IdText | None]


@closed
class ProtocolChanges(_Resource, total=False):
    """A request that updates a protocol."""

    mapping_id: IdText
    remote_id_attribute: IdText | None


class _ServiceProviderOptions(_Resource, total=False):
    description: str | None
    enabled: bool
    relay_state_prefix: Annotated[str, length(0, 256)] | None


@closed
class NewServiceProvider(_ServiceProviderOptions):
    """A request that creates a service provider."""

    auth_url: Url
    sp_url: Url


@closed
class ServiceProviderChanges(_ServiceProviderOptions, total=False):
    """A request that updates a service provider."""

    auth_url: Url
    sp_url: Url


PROVIDER = wrapped("identity_provider", IdentityProvider)
MAPPING = wrapped("mapping", Mapping)
CREATE_PROTOCOL = wrapped("protocol", NewProtocol)
UPDATE_PROTOCOL = wrapped("protocol", ProtocolChanges, NOT_EMPTY)
CREATE_SP = wrapped("service_provider", NewServiceProvider)
UPDATE_SP = wrapped("service_provider", ServiceProviderChanges, NOT_EMPTY)
