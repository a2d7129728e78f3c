"""Request bodies of the `/v3/OS-FEDERATION` API."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from authd.api.attributes import IdText, RequiredText
from authd.tables.mapping_rule import MappingRules
from core.api.fields import NOT_EMPTY, UNIQUE, Identifier, Url
from core.api.validation import between, closed, length, matches

MINUTES_MAX = 60 * 24 * 365

ClientId = Annotated[str, length(1, 64), matches(r"[A-Za-z0-9_.-]+")]


class _Resource(TypedDict, total=False):
    id: IdText  # Some clients repeat the ID from the path.


@closed
class _IdentityProvider(_Resource, total=False):
    description: str | None
    enabled: bool
    domain_id: Identifier | None
    remote_ids: Annotated[list[RequiredText], length(0, 100), UNIQUE] | None
    authorization_ttl: Annotated[int, between(0, MINUTES_MAX)] | None


@closed
class _Mapping(_Resource):
    rules: MappingRules
    schema_version: NotRequired[Annotated[str, length(1, 5)] | None]


@closed
class _NewProtocol(_Resource):
    mapping_id: IdText
    remote_id_attribute: NotRequired[IdText | None]


@closed
class _ProtocolChanges(_Resource, total=False):
    mapping_id: IdText
    remote_id_attribute: IdText | None


class _ServiceProviderOptions(_Resource, total=False):
    description: str | None
    enabled: bool
    relay_state_prefix: Annotated[str, length(0, 256)] | None


@closed
class _NewServiceProvider(_ServiceProviderOptions):
    auth_url: Url
    sp_url: Url


@closed
class _ServiceProviderChanges(_ServiceProviderOptions, total=False):
    auth_url: Url
    sp_url: Url


@closed
class IdpBody(TypedDict):
    """A request that creates or updates an identity provider."""

    identity_provider: _IdentityProvider


@closed
class MappingBody(TypedDict):
    """A request that creates or replaces a mapping."""

    mapping: _Mapping


@closed
class CreateProtocolBody(TypedDict):
    """A request that creates a protocol."""

    protocol: _NewProtocol


@closed
class UpdateProtocolBody(TypedDict):
    """A request that updates a protocol."""

    protocol: Annotated[_ProtocolChanges, NOT_EMPTY]


@closed
class CreateSpBody(TypedDict):
    """A request that creates a service provider."""

    service_provider: _NewServiceProvider


@closed
class UpdateSpBody(TypedDict):
    """A request that updates a service provider."""

    service_provider: Annotated[_ServiceProviderChanges, NOT_EMPTY]
