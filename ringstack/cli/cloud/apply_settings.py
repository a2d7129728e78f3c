"""Creation of a node from its desired settings, and application of changed settings.

The checks of values and addresses precede an upgrade, and all checks precede the first change of a
setting. Options are saved in the file after the steps that the database or the primary node can
reject. After an interruption, the next start applies the file.
"""

from __future__ import annotations

import os

import click
import msgspec

from core.data_format import DATA_FORMAT
from core.errors import Conflict
from core.installation import RENAMING, Config, Installation, public_addresses
from ringstack.cli.cloud.shared_settings import save_and_publish, settings_authority
from ringstack.machine.certificate import refresh_self_signed_certificate
from ringstack.machine.desired_config import (
    Change,
    changes_of,
    check_changes,
    check_fixed,
    check_machine,
    check_protections,
    desired_config,
    initial_devices,
)
from ringstack.machine.init_data_dir import create_data_dir
from ringstack.machine.optional_services import apply_without
from ringstack.machine.ports import free_port
from ringstack.machine.readdress import apply_new_address, set_cluster_address
from ringstack.settings.conversion import CONVERTED_SUFFIX, finish_conversion, read_settings
from ringstack.settings.desired import OPTION, DesiredSettings, misspelled_variables
from ringstack.settings.file import SettingsFile
from ringstack.settings.initial import Admin
from ringstack.settings.schema import SETTINGS, Values
from ringstack.upgrade.first_start import upgrade_node

PORTS = ("object_port", "api_port")


def resolve(installation: Installation, options: Values) -> DesiredSettings:
    """Return the desired settings with the given options, and warn about misspelled variables.

    On an existing node, an option for port 0 counts as not given.
    """
    for warning in misspelled_variables(os.environ):
        click.echo(f"warning: {warning}", err=True)
    desired = DesiredSettings(installation)
    for key in desired.ignored_variables():
        text = f"{SETTINGS[key].variable} is ignored, because all nodes share {key}"
        click.echo(f"warning: {text}: change it with `ringstack config set`", err=True)
    ignored = [key for key in PORTS if desired.applied and options.get(key) == 0]
    desired.add_options({key: value for key, value in options.items() if key not in ignored})
    return desired


def check_unchanged(desired: DesiredSettings) -> list[str]:
    """Handle the options for a running cloud, and return the keys that await a restart.

    In a cluster, changes to shared settings are applied to all nodes instead.

    Raises:
        Conflict: An option would change a setting.
        Refused: A setting is invalid.
        Unavailable: A shared setting has changed, and the database is unreachable.
    """
    config = desired_config(desired)
    changes = changes_of(desired, config)
    check_fixed(desired, changes)
    check_protections(desired, changes)
    changes = [change for change in changes if not desired.is_shared(change.key)]
    for change in changes:
        if desired.source(change.key) == OPTION:
            label = desired.label(change.key)
            raise Conflict("Running", f"stop the cloud first (`ringstack down`) to change {label}")
    if desired.shared is not None:
        save_and_publish(desired, config)
    # An older release may be running, so the directory is not converted now.
    elif desired.applied is not None and desired.applied.has_settings_file:
        desired.file.save()
    return [change.key for change in changes]


def new_node_config(desired: DesiredSettings) -> Config:
    """Check the settings of a new node, and return its configuration with free ports for 0."""
    config = desired_config(desired)
    check_machine(desired, config, ())
    ports = {key: free_port(config.listen) for key in PORTS if not getattr(config, key)}
    desired.add_options({key: port for key, port in ports.items() if key in desired.options})
    desired.file.check_writable()
    return msgspec.structs.replace(config, **ports)


def apply_settings(
    desired: DesiredSettings, *, force_services: bool = False, admin: Admin | None = None
) -> None:
    """Create the node or apply the changed settings, and save the options in the file.

    The cloud must be stopped. `admin` holds the chosen credentials of a new cloud.

    Raises:
        Refused: A setting is invalid, or the file is not writable.
        Conflict: A change conflicts with the cluster or with this machine.
        Unavailable: The primary node or the database is unreachable.
    """
    if desired.applied is None:
        _create(desired, admin)
    else:
        _change(desired, force_services=force_services)
    refresh_self_signed_certificate(desired.installation)


def _create(desired: DesiredSettings, admin: Admin | None) -> None:
    config = new_node_config(desired)
    create_data_dir(desired.installation, config, initial_devices(desired), admin)
    save_file(desired.installation, desired.file)


def save_file(installation: Installation, file: SettingsFile) -> None:
    """Save the settings file of an existing node, and rename the files that it replaces."""
    for path in finish_conversion(installation, file):
        click.echo(
            f"Moved the settings of {path} to {file.path}; the old file is now "
            f"{path.name}{CONVERTED_SUFFIX}.",
            err=True,
        )


def save_joined(desired: DesiredSettings) -> None:
    """Save the settings of a node that has just joined, with the services that it inherited.

    Raises:
        Conflict: A setting differs from the value that the cluster has fixed.
    """
    installation, config = desired.installation, desired.installation.config()
    desired.change_services(set(config.without) - set(desired.value("without")))
    save_file(installation, desired.file)
    refresh_self_signed_certificate(installation)
    for key in filter(desired.is_given, ("region", "database")):
        change = Change(key, getattr(config, key), desired.value(key))
        if change.old != change.new and change.is_fixed:
            raise Conflict(
                "Settled",
                f"this node has joined, but {desired.label(key)} differs from the cluster's value: "
                "remove the setting, and start the node",
            )


def save_edits(desired: DesiredSettings) -> None:
    """Save the edited settings file outside a start.

    Raises:
        Conflict: An older release wrote the directory, and may still be running in it.
        Refused: The file is not writable.
    """
    if desired.applied is None:
        desired.file.save()
    elif desired.applied.data_format < DATA_FORMAT:
        raise Conflict(
            "NotUpgraded",
            f"an older release wrote {desired.installation.data}: run `ringstack down` and "
            "`ringstack up` to upgrade it first",
        )
    else:
        save_file(desired.installation, desired.file)


def _change(desired: DesiredSettings, *, force_services: bool) -> None:
    installation, config = desired.installation, desired_config(desired)
    changes = changes_of(desired, config)
    keys = {change.key for change in changes}
    check_fixed(desired, changes)
    desired.file.check_writable()
    check_machine(desired, config, keys)
    upgrade_node(installation, config.database)
    apply_new_address(installation)
    if (installation.data / RENAMING).exists():
        from ringstack.machine.rename import apply_rename

        apply_rename(installation, config.database)
    check_changes(desired, config, force_services=force_services)

    old = installation.config()
    if not old.has_settings_file:
        # The file gets the old values first, because the next steps overwrite them.
        save_file(installation, read_settings(installation, old))
        desired.file.reload()
    if "database" in keys:  # The following steps connect to the database.
        installation.write_config(
            msgspec.structs.replace(installation.config(), database=config.database)
        )
    if "without" in keys:
        apply_without(installation, config.without)
    if config.cluster_listen and keys & {"cluster_listen", "plain_links"}:
        set_cluster_address(installation, config.cluster_listen, plain_links=config.plain_links)
    desired.file.save()
    if desired.shared is not None:
        desired.shared.propose(config, desired.file)
        if shared_keys := sorted(filter(desired.is_shared, keys)):
            text = f"{', '.join(shared_keys)} will apply to all nodes"
            authority = settings_authority(installation)
            click.echo(f"The change of {text} once {authority} has stored it.", err=True)
    if keys & {"node", "zone"}:
        from ringstack.machine.rename import rename

        rename(installation, config)
    current = installation.config()
    former = tuple(sorted({*old.former, *public_addresses(old)})) if keys else old.former
    config = msgspec.structs.replace(
        config, former=former, has_settings_file=True, data_format=current.data_format
    )
    if config != current:
        installation.write_config(config)
