"""The `ringstack config` commands, which show, check and edit `ringstack.toml`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from core.errors import Conflict, Refused, RingstackError
from core.installation import Installation
from ringstack.cli.cloud.apply_settings import resolve, save_edits
from ringstack.cli.cloud.shared_settings import save_and_publish
from ringstack.cli.options import data_option, json_option
from ringstack.machine import init_data_dir
from ringstack.machine.desired_config import (
    ADDRESS_SETTINGS,
    Change,
    changes_of,
    check_changes,
    check_machine,
    desired_config,
    initial_devices,
)
from ringstack.noded.cluster_state.settings.items import CERTIFICATE, FEDERATION
from ringstack.noded.cluster_state.settings.validation import check_file
from ringstack.settings import file as settings_file
from ringstack.settings.conversion import applied_values
from ringstack.settings.desired import ENVIRONMENT, RETAINED, DesiredSettings
from ringstack.settings.schema import SETTINGS, Values, describe_invalid, describe_unknown

HIDDEN = "(hidden)"


@click.group()
def config() -> None:
    """Show, check and change the settings in DATA/ringstack.toml."""


def _masked(key: str, value: Any) -> Any:
    return HIDDEN if value and SETTINGS[key].is_secret else value


def _text(key: str, value: Any) -> str:
    if value is None:
        return "(none)"
    return HIDDEN if _masked(key, value) != value else settings_file.format_value(value)


def _keys_below(name: str) -> list[str]:
    """Return a setting's key, or all keys of a table; raise Refused for an unknown name."""
    if keys := [key for key in SETTINGS if f"{key}.".startswith(f"{name}.")]:
        return keys
    raise Refused("BadSettings", describe_unknown(name))


@config.command()
@click.argument("names", nargs=-1, metavar="[KEY|TABLE]...")
@data_option
@json_option
def show(names: tuple[str, ...], data: Path, *, as_json: bool) -> None:
    """Show the value and the source of each setting for the next start. Secrets are hidden."""
    desired = resolve(Installation(data), {})
    new_config = desired_config(desired)
    values = applied_values(desired.installation, new_config)
    changes = {change.key: change for change in changes_of(desired, new_config)}
    keys = [key for name in names for key in _keys_below(name)] or list(SETTINGS)
    rows = {}
    for key in keys:
        value = _masked(key, values.get(key, desired.value(key)))
        rows[key] = {"value": value, "source": desired.source(key)}
        if desired.is_shared(key):
            rows[key]["shared"] = True
        if key in changes:
            rows[key]["applied"] = _masked(key, changes[key].old)
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    width = max(map(len, rows))
    click.echo(f"{'SETTING':<{width}}  {'SOURCE':<11}  VALUE")
    for key, row in rows.items():
        pending = f"  (applied: {_text(key, row['applied'])})" if "applied" in row else ""
        shared = "  (shared)" if "shared" in row else ""
        text = HIDDEN if row["value"] == HIDDEN else _text(key, row["value"])
        click.echo(f"{key:<{width}}  {row['source']:<11}  {text}{pending}{shared}")


def _describe(change: Change) -> str:
    old, new = (_text(change.key, value) for value in (change.old, change.new))
    return f"{change.key}: {old} -> {new}"


def _print_pending(desired: DesiredSettings, changes: Sequence[Change]) -> None:
    is_running = desired.installation.supervisor_pid() is not None
    headings = {
        False: "after a restart" if is_running else "at the next start",
        True: "on all nodes at the next `ringstack up`",
    }
    for is_shared, heading in headings.items():
        group = [change for change in changes if desired.is_shared(change.key) == is_shared]
        if group:
            click.echo(f"These changes take effect {heading}:")
        for change in group:
            click.echo(f"  {_describe(change)}")


def _document_problems(installation: Installation) -> Iterator[str]:
    """Yield the errors in the YAML documents and in the shared certificate."""
    paths = [installation.data / FEDERATION, installation.data / CERTIFICATE]
    for path in filter(Path.exists, (*paths, *sorted(installation.policy.glob("*.yaml")))):
        try:
            check_file(str(path.relative_to(installation.data)), path.read_bytes())
        except OSError as error:
            yield f"{path}: {error.strerror}"
        except Refused as error:
            yield f"{path}{',' if error.message.startswith('line ') else ':'} {error.message}"


@config.command()
@data_option
def check(data: Path) -> None:
    """Validate the settings, and list the changes that await a restart. Nothing is changed."""
    installation = Installation(data)
    problems = list(_document_problems(installation))
    try:
        desired = resolve(installation, {})
        new_config = desired_config(desired)
        changes = changes_of(desired, new_config)
        _print_pending(desired, [change for change in changes if not change.is_fixed])
        check_changes(desired, new_config)
        check_machine(desired, new_config, [change.key for change in changes])
        if desired.applied is None:
            paths = init_data_dir.device_paths(installation, initial_devices(desired))
            init_data_dir.check_devices_unused(installation, paths)
    except RingstackError as error:
        problems.insert(0, error.message)
    if problems:
        raise Refused("BadSettings", "\n".join(problems))
    if desired.applied is None:
        click.echo(f"The settings are valid. `ringstack up` will create a cloud in {data}.")
    else:
        click.echo("The settings are valid." if changes else "The settings are valid and applied.")


def _parse_assignments(words: Sequence[str]) -> Values:
    """Return the values of `KEY VALUE` and `KEY=VALUE` arguments, or raise Refused."""
    values: Values = {}
    remaining = list(words)
    while remaining:
        key, has_value, text = remaining.pop(0).partition("=")
        if key not in SETTINGS:
            raise Refused("BadSettings", describe_unknown(key))
        if not has_value and not remaining:
            raise Refused("BadSettings", f"{key} needs a value: ringstack config set {key} VALUE")
        text = text if has_value else remaining.pop(0)
        if text == "-":
            is_terminal = sys.stdin.isatty()
            text = click.prompt(key, hide_input=True) if is_terminal else sys.stdin.readline()
            text = text.removesuffix("\n")
        try:
            values[key] = SETTINGS[key].parse(text)
        except ValueError as error:
            raise Refused("BadSettings", describe_invalid(key, error)) from None
        if key in {"certificate", "certificate_key"} and text and not Path(text).is_absolute():
            raise Refused("BadSettings", f"{key} needs an absolute path, not {text!r}")
    return values


def _edit(installation: Installation, edits: Values) -> None:
    """Validate the file with the edits, save it, and report the effect."""
    desired = resolve(installation, {})
    if desired.applied is not None and edits.get("initial_devices") is not None:
        raise Conflict("Settled", "the cloud exists: change its devices with `ringstack ring`")
    desired.assign(edits)
    overridden = [key for key in edits if desired.source(key) == ENVIRONMENT]
    for key in overridden:  # The edit must be valid when the variable is gone.
        del desired.environment[key]
    new_config = desired_config(desired)
    # Each node's file must be edited before `up --force-services` can apply such a change.
    check_changes(desired, new_config, force_services=True)
    changes = changes_of(desired, new_config)
    if edits.keys() & {*ADDRESS_SETTINGS, "cluster_listen", "metrics.port", "metrics.listen"}:
        check_machine(desired, new_config, [change.key for change in changes])
    if any(map(desired.is_shared, edits)) and installation.supervisor_pid() is not None:
        save_and_publish(desired, new_config)
        for change in changes:
            if desired.is_shared(change.key):
                click.echo(f"  {_describe(change)}")
        changes = [change for change in changes if not desired.is_shared(change.key)]
    else:
        save_edits(desired)
        if desired.shared is not None and any(map(desired.is_shared, edits)):
            desired.shared.propose(new_config, desired.file)
    click.echo(f"Saved {desired.file.path}.")
    _print_pending(desired, changes)
    _print_notes(desired, edits, overridden)


def _print_notes(desired: DesiredSettings, edits: Values, overridden: Sequence[str]) -> None:
    for key in edits:
        if key in overridden:
            click.echo(f"{SETTINGS[key].variable} overrides {key} while the variable is set.")
        elif desired.source(key) == RETAINED:
            click.echo(f"{key} keeps its current value, {_text(key, desired.value(key))}.")


@config.command("set")
@click.argument("words", nargs=-1, required=True, metavar="KEY VALUE [KEY VALUE]...")
@data_option
def set_(words: tuple[str, ...], data: Path) -> None:
    """Validate settings and save them for the next start.

    Separate the items of a list with commas. The value `-` is read from standard input, so that a
    secret is not visible in the process list. In a cluster, a running node applies
    shared settings to all nodes at once.
    """
    _edit(Installation(data), _parse_assignments(words))


@config.command()
@click.argument("names", nargs=-1, required=True, metavar="KEY|TABLE...")
@data_option
def unset(names: tuple[str, ...], data: Path) -> None:
    """Remove settings from the file, so that their defaults apply at the next start."""
    _edit(Installation(data), {key: None for name in names for key in _keys_below(name)})


@config.command()
def template() -> None:
    """Print a settings file that describes every setting and sets none."""
    click.echo(settings_file.template(), nl=False)
