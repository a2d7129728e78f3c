"""The options and the output that the `ringstack backup` commands share."""

from __future__ import annotations

import sys
from typing import TextIO

import click

from core.errors import Refused
from core.installation import Installation
from ringstack.cli.options import Command
from ringstack.noded.backup import recovery_key

KEY_FILE_CHARS_MAX = 1 << 16


def key_file_option(command: Command) -> Command:
    """Add `--key-file`, which is opened before `--data` can switch to the cloud's user."""
    return click.option(
        "--key-file",
        type=click.File(errors="replace"),
        is_eager=True,
        help="File with the recovery key, or - for standard input.",
    )(command)


def notice(message: str) -> None:
    """Print progress or advice to standard error."""
    click.echo(message, err=True)


def given_key(installation: Installation, key_file: TextIO | None) -> str:
    """Return the key from `--key-file`, from the data directory, or from a prompt."""
    if key_file is not None:
        return recovery_key.parse_key(key_file.read(KEY_FILE_CHARS_MAX), "the --key-file")
    if installation.exists and recovery_key.key_path(installation).exists():
        return recovery_key.read_key(recovery_key.key_path(installation))
    if not sys.stdin.isatty():
        raise Refused("NoRecoveryKey", "the recovery key is required: pass --key-file FILE")
    return recovery_key.parse_key(click.prompt("Recovery key", hide_input=True), "the input")
