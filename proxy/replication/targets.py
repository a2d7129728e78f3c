"""A project's targets, which are named buckets of other S3 services.

Each target is an attribute of the account. The cluster's master key encrypts its credentials.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Protocol

import msgspec
from msgspec import Meta

from core.auth.issuer import Issuer
from core.aws.s3_signature import Account
from store.changes.recorder import ChangeRecorder
from store.master_keys import KeyVersions

PREFIX = "s3:replication-target:"
TARGETS_MAX = 100
QUERY = "replicationTargets"  # The query parameter of the requests that manage targets.

_Word = Annotated[str, Meta(pattern=r"\A[!-~]{1,256}\Z")]


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """The public part of a target.

    Attributes:
        ca: PEM certificates of a private authority.
        unencrypted: The replicas of encrypted objects do not request server-side encryption.
    """

    url: _Word
    bucket: Annotated[str, Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9._:-]{0,254}\Z")]
    region: _Word = "us-east-1"
    ca: Annotated[str, Meta(max_length=4096)] = ""
    unencrypted: bool = False


class TargetRequest(Location, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The JSON body that creates or replaces a target."""

    access_key: _Word
    secret_key: Annotated[str, Meta(min_length=1, max_length=256)]


class Target(msgspec.Struct, frozen=True):
    """A stored target. It receives data only while its `issuer` has a role in the project."""

    location: Location
    issuer: Issuer
    master: bytes
    sealed: bytes
    keeps_paths: bool = False  # The service is known not to treat `/a` or `b/../a` as the key `a`.

    def credentials(self, account: str, keys: KeyVersions) -> Account:
        """Decrypt the credentials, raising as `KeyVersions.unwrap` does."""
        packed = keys.unwrap(self.master, self.sealed, _binding(account, self.location))
        access_key, secret_key = msgspec.json.decode(packed)
        return Account(access_key, secret_key, self.location.region)


class ReplicationService(Protocol):
    """The part of `proxy.transfer.replicator.Replicator` that the S3 API uses."""

    changes: ChangeRecorder

    async def put_target(
        self, account: str, name: str, request: TargetRequest, issuer: Issuer
    ) -> str:
        """Store a target if its bucket can be listed. Otherwise, return the reason why not."""
        ...


def seal(
    request: TargetRequest,
    account: str,
    issuer: Issuer,
    keys: KeyVersions,
    salt: bytes,
    *,
    keeps_paths: bool = False,
) -> str:
    """Return the value of a target's attribute."""
    location = Location(**{name: getattr(request, name) for name in Location.__struct_fields__})
    packed = msgspec.json.encode([request.access_key, request.secret_key])
    target = Target(
        location, issuer, *keys.wrap(packed, _binding(account, location), salt), keeps_paths
    )
    return msgspec.json.encode(target).decode()


def _binding(account: str, location: Location) -> bytes:
    return msgspec.json.encode([PREFIX, account, location.url])


def targets_of(account_attributes: Mapping[str, str]) -> dict[str, Target]:
    """Return an account's targets by name."""
    return {
        name.removeprefix(PREFIX): msgspec.json.decode(value, type=Target)
        for name, value in sorted(account_attributes.items())
        if name.startswith(PREFIX)
    }
