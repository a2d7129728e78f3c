"""Options shared by many commands."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

from core.installation import Installation
from ringstack.apid.services import COMPUTE, OPTIONAL
from ringstack.machine import packaged
from ringstack.machine.locate_data_dir import canonical_data_dir, default_data, expand_path
from ringstack.machine.ownership import check_ownership, restore_owner_after

Command = TypeVar("Command", bound=Callable[..., Any])


def data_option(command: Command) -> Command:
    """Add `--data DIR` to a command that uses the cloud's files and daemons."""
    return _data_option(command, _resolve_accessible_data_dir)


def credentials_option(command: Command) -> Command:
    """Add `--data DIR` to a command that needs only the credentials.

    The cloud's owner can run such a command even while root runs the cloud.
    """
    return _data_option(command, _resolve_data_dir)


def optional_data_option(help_text: str) -> Callable[[Command], Command]:
    """Return `--data DIR` for a command that otherwise starts a temporary cloud."""

    def resolve(context: click.Context, option: click.Parameter, value: Path | None) -> Path | None:
        return None if value is None else _resolve_data_dir(context, option, value)

    directory = click.Path(file_okay=False, readable=False, path_type=Path)
    return click.option("--data", type=directory, help=help_text, callback=resolve)


def _data_option(
    command: Command, callback: Callable[[click.Context, click.Parameter, Path], Path]
) -> Command:
    return click.option(
        "--data",
        type=click.Path(file_okay=False, readable=False, path_type=Path),
        default=default_data,
        show_default="auto-detected",
        help="Data directory.",
        callback=callback,
    )(command)


def _resolve_data_dir(context: click.Context, _option: click.Parameter, value: Path) -> Path:
    """Resolve the data directory.

    When running as root, give new files to the directory's owner after the command ends. For the
    cloud of the Debian package, switch to that owner instead.
    """
    data = expand_path(value)
    # This comes first, because the service's user controls the PID file of `canonical_data_dir`.
    if packaged.is_packaged(data):
        is_lab = context.parent is not None and context.parent.command.name == "lab"
        packaged.prepare_command("lab" if is_lab else context.command.name or "")
        return packaged.DATA
    data = canonical_data_dir(data)
    if not os.geteuid():
        context.call_on_close(partial(restore_owner_after, data))
    return data


def _resolve_accessible_data_dir(
    context: click.Context, option: click.Parameter, value: Path
) -> Path:
    data = _resolve_data_dir(context, option, value)
    check_ownership(Installation(data))
    return data


def json_option(command: Command) -> Command:
    """Add `--json`, which prints JSON instead of a table."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")(command)


def without_option(command: Command) -> Command:
    """Add the `--without` option."""
    return click.option(
        "--without",
        multiple=True,
        type=click.Choice([COMPUTE, *OPTIONAL]),
        metavar="NAME",
        help="Disable a service, or guests (`compute`).",
    )(command)
