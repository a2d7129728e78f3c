"""The `ringstack token-key` commands, which list and rotate token encryption keys."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

import click

from core.auth import keyring
from core.installation import Installation
from ringstack.cli.options import data_option, json_option


@click.group("token-key")
def token_key() -> None:
    """List and rotate token encryption keys."""


@token_key.command()
@data_option
@click.option(
    "--keep",
    type=click.IntRange(3, 100),
    default=keyring.KEYS_MAX,
    show_default=True,
    help="Number of keys to retain, including the staged key.",
)
def rotate(data: Path, *, keep: int) -> None:
    """Promote the staged key to primary, stage a new key, and delete the oldest.

    Running services on all nodes load the change within seconds. Tokens encrypted with a
    retained key stay valid.
    """
    from ringstack.noded import key_rotation

    installation = Installation(data)
    primary = key_rotation.rotate(installation, installation.keys.name, keep)
    click.echo(
        f"key {primary} now encrypts tokens; {len(describe_keys(installation))} keys are retained"
    )


@token_key.command("list")
@data_option
@json_option
def show(data: Path, *, as_json: bool) -> None:
    """List the token keys and their roles."""
    key_rows = describe_keys(Installation(data))
    if as_json:
        click.echo(json.dumps(key_rows, indent=2))
        return
    for row in key_rows:
        click.echo(f"{row['number']:>6}  {row['role']:<10} {row['created']}")


def describe_keys(installation: Installation) -> list[dict[str, object]]:
    """Return the number, role and creation time of each key, without key material."""
    numbers = keyring.key_paths(installation.keys)
    primary = max(numbers, default=0)
    return [
        {
            "number": number,
            "role": "staged" if number == 0 else "primary" if number == primary else "secondary",
            "created": datetime.fromtimestamp(path.stat().st_mtime, UTC).isoformat(
                timespec="seconds"
            ),
        }
        for number, path in sorted(numbers.items())
    ]
