"""The `ringstack encryption-key` commands for the master keys of encrypted objects.

They manage the cloud's default key and named keys, which are S3's KMS keys.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import click

from core.auth import keyring
from core.auth.key_wrap import DEFAULT_KEY_NAME
from core.errors import Conflict
from core.installation import Installation
from ringstack.cli.cluster.rebalance import query_cluster
from ringstack.cli.options import data_option, json_option
from ringstack.noded import key_rotation
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.master_keys import CLUSTER_KEY_VERSIONS_MAX, FileMasterKeys, NamedKey, StoredKeys

T = TypeVar("T")


class KeyRow(NamedTuple):
    """The listed attributes of a key, which never include key material."""

    name: str
    versions: int
    enabled: bool
    created: str  # Creation time of the version that currently encrypts.


@click.group("encryption-key")
def encryption_key() -> None:
    """Manage master keys for object encryption (SSE-S3 and SSE-KMS)."""


@encryption_key.command()
@data_option
@click.argument("name")
def create(data: Path, name: str) -> None:
    """Create a named key that requests and buckets can use as an aws:kms key ID."""
    _with_stored_keys(data, lambda keys: keys.create(name))
    click.echo(f"key {name} is ready to use")


@encryption_key.command()
@data_option
@click.argument("name", default=DEFAULT_KEY_NAME)
def rotate(data: Path, name: str) -> None:
    """Rotate key NAME, or the default master key if NAME is omitted.

    New objects use the new key version. Existing objects stay readable.
    """
    if name != DEFAULT_KEY_NAME:
        rotated_key = _with_stored_keys(data, lambda keys: keys.rotate(name))
        click.echo(f"key {name} has {len(rotated_key.versions)} versions now")
        return
    installation = Installation(data)
    key_rotation.require_may_rotate(installation)
    # Raises if the cloud has never started and so has no key.
    FileMasterKeys(installation.object_keys).current()
    number = key_rotation.rotate(
        installation, installation.object_keys.name, CLUSTER_KEY_VERSIONS_MAX
    )
    click.echo(
        f"version {number} of the default master key is now active; older versions are retained"
    )
    click.echo("backups need the new key: `ringstack doctor` shows whether a copy has it")


@encryption_key.command()
@data_option
@click.argument("name")
def disable(data: Path, name: str) -> None:
    """Disable a key. Within seconds, objects that use the key can no longer be read or written."""
    _with_stored_keys(data, lambda keys: keys.enable(name, enabled=False))
    click.echo(f"key {name} is disabled")


@encryption_key.command()
@data_option
@click.argument("name")
def enable(data: Path, name: str) -> None:
    """Enable a disabled key."""
    _with_stored_keys(data, lambda keys: keys.enable(name, enabled=True))
    click.echo(f"key {name} is enabled")


@encryption_key.command("list")
@data_option
@json_option
def show(data: Path, *, as_json: bool) -> None:
    """List the master keys."""
    rows = [*_default_key_rows(Installation(data)), *_with_stored_keys(data, _named_key_rows)]
    if as_json:
        click.echo(json.dumps([row._asdict() for row in rows], indent=2))
        return
    for row in rows:
        state = "enabled" if row.enabled else "disabled"
        click.echo(f"{row.name:<32} {row.versions:>4} versions  {state:<8}  {row.created}")


def _default_key_rows(installation: Installation) -> list[KeyRow]:
    """Return a list with the row of the default master key, or [] if it does not exist.

    The row's version count excludes the key version that is staged for the next rotation.
    """
    files = keyring.key_paths(installation.object_keys)
    if len(files) < 2:
        return []
    created_s = files[max(files)].stat().st_mtime
    return [KeyRow(DEFAULT_KEY_NAME, len(files) - 1, enabled=True, created=_format_time(created_s))]


async def _named_key_rows(keys: StoredKeys) -> list[KeyRow]:
    return [_row(name, await keys.get(name)) for name in await keys.names()]


def _row(name: str, named_key: NamedKey) -> KeyRow:
    return KeyRow(
        name,
        len(named_key.versions),
        named_key.enabled,
        _format_time(named_key.rotated_us / 1_000_000),
    )


def _format_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")


def _with_stored_keys(data: Path, action: Callable[[StoredKeys], Coroutine[Any, Any, T]]) -> T:
    """Run `action` on the named keys, or raise Conflict if the cloud is not running."""
    installation = Installation(data)

    async def on_cluster(cluster: Cluster) -> list[T]:
        masters = FileMasterKeys(installation.object_keys)
        return [await action(StoredKeys(ClusterStore(cluster), cluster.env, masters))]

    results = query_cluster(installation, on_cluster)
    if results is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    return results[0]
