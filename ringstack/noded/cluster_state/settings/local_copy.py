"""A node's copy of the shared items: its files, and the settings in `config.json`.

Daemons read only this copy, so they start without the database.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from core.errors import Refused
from core.format_record import is_active
from core.installation import Config, Installation, public_addresses
from core.real import make_directory, sync_directory, write_durably
from ring.store import RingStore
from ringstack.noded.cluster_state.settings import items
from ringstack.noded.cluster_state.settings.merge import Action, Entry, decide, decide_unshared
from ringstack.noded.cluster_state.settings.state import (
    State,
    active_state,
    copies_directory,
    state_path,
    write_if_changed,
    write_state,
)
from ringstack.noded.cluster_state.settings.validation import check_file

log = logging.getLogger("ringstack.noded")

# The name is visible, so that `rm policy/*` deletes the marker too.
MARKER = f"{items.POLICY_PREFIX}README"
MARKER_TEXT = """\
All nodes share the *.yaml files in this directory. A change or deletion here applies to every node.

Do not edit or delete this file. Without it, the directory counts as lost, and Ringstack restores
the cloud's files.

Synchronized versions: {}
"""


class Files(NamedTuple):
    """The shared files of a node at one moment.

    Attributes:
        unusable: The reason for each file that cannot be shared. Such a file is left alone.
    """

    contents: dict[str, bytes]
    unusable: dict[str, str]
    marker: bytes | None


class Step(NamedTuple):
    """The comparison of one item."""

    name: str
    action: Action
    local: bytes | None
    row: Entry


class Scope(NamedTuple):
    """The extent to which a node shares items.

    Attributes:
        excluded: The items that the cloud does not share at present.
        keeps_differences: See `merge.decide_unshared`. This holds for the nodes of a cluster that
            an earlier release ran with separate settings.
    """

    excluded: frozenset[str]
    keeps_differences: bool


def scope_of(installation: Installation, *, has_database: bool) -> Scope:
    """Return a node's scope. `has_database` is True if the rows are in the database."""
    newer = () if is_active(installation, items.SHARED_FORMAT) else items.NEWER_ITEMS
    excluded = frozenset((*newer, *(() if has_database else items.DATABASE_ITEMS)))
    return Scope(excluded, keeps_differences=not has_database)


def _read(installation: Installation, name: str) -> bytes | None:
    path = installation.data / name
    try:
        if not path.is_file() and (path.exists() or path.is_symlink()):
            raise OSError("it is not a regular file, or it is a broken link")
        with path.open("rb") as file:
            return file.read(items.FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return None


def scan(installation: Installation) -> Files:
    """Read the shared files, or raise OSError if the policy directory is unreadable."""
    names = [items.FEDERATION, items.CERTIFICATE]
    with contextlib.suppress(FileNotFoundError):
        names += [
            items.POLICY_PREFIX + path.name
            for path in installation.policy.iterdir()
            if path.suffix == ".yaml" and not path.name.startswith(".")
        ]
    files = Files({}, {}, _read(installation, MARKER))
    for name in names:
        try:
            content = _read(installation, name)
        except OSError as error:
            files.unusable[name] = error.strerror or str(error)
            continue
        if not items.is_file(name):
            files.unusable[name] = "its name may have only letters, digits, `-` and `_`"
        elif content is not None and len(content) > items.FILE_BYTES_MAX:
            files.unusable[name] = f"it exceeds {items.FILE_BYTES_MAX} bytes"
        elif content is not None:
            files.contents[name] = content
    return files


def marker_for(base: Mapping[str, Entry]) -> bytes:
    """Return the marker of a policy directory that was synchronized with `base`."""
    total = sum(
        entry.version for name, entry in base.items() if name.startswith(items.POLICY_PREFIX)
    )
    return MARKER_TEXT.format(total).encode()


def applied_values(installation: Installation) -> dict[str, bytes | None]:
    """Return the node's values of the items that are not files."""
    password = installation.secrets().key.encode()
    return items.setting_values(installation.config()) | {items.PASSWORD: password}


def new_state(installation: Installation) -> State:
    """Return the record of a node that has not synchronized any item."""
    config = installation.config()
    return State(initial=items.setting_values(config), from_environment=config.from_environment)


def first_values(installation: Installation, scope: Scope) -> tuple[items.Values, Files]:
    """Return the values of a cloud's first rows, and their scan. The caller holds the lock.

    An invalid file is omitted, and reported later. `items.NEWER_ITEMS` get a row even for their
    defaults, so that a missing row identifies a cloud that an older release has seeded.
    """
    files = scan(installation)
    values = {
        name: value
        for name, value in applied_values(installation).items()
        if name not in scope.excluded and (value is not None or name in items.NEWER_ITEMS)
    }
    for name, content in files.contents.items():
        with contextlib.suppress(Refused):
            check_file(name, content)
            values[name] = content
    return values, files


def store_seeded(
    installation: Installation, scope: Scope, files: Files, rows: dict[str, Entry]
) -> None:
    """Record that the rows hold this node's `first_values`. The caller holds the lock."""
    state = active_state(installation) or new_state(installation)
    applied = items.setting_values(installation.config())
    state.initial |= {name: applied[name] for name in state.unshared & applied.keys()}
    state.base, state.unshared = dict(rows), scope.excluded
    store(installation, state, files)


def compare(
    installation: Installation,
    state: State | None,
    files: Files,
    rows: Mapping[str, Entry],
    scope: Scope,
) -> list[Step]:
    """Return the step for every item that this release knows and that the node can read."""
    values = applied_values(installation)
    if state is not None:
        values |= {name: state.value(name) for name in values.keys() - state.unshared}
    values |= files.contents
    # Otherwise the directory was lost, emptied, or replaced with a copy from another time or node.
    is_policy_intact = state is not None and files.marker == marker_for(state.base)
    steps = []
    names = {*values, *rows, *((*state.base, *state.unshared) if state else ())}
    for name in sorted(filter(items.is_known, names - files.unusable.keys())):
        local, row = values.get(name), rows.get(name, Entry())
        if state is None or name in state.unshared or name in scope.excluded:
            steps.append(Step(name, _first_action(name, local, row, scope), local, row))
            continue
        base: Entry | None = state.base.get(name, Entry())
        # Without the certificate, the nodes that serve it could not start.
        if (name.startswith(items.POLICY_PREFIX) and not is_policy_intact) or (
            name == items.CERTIFICATE and local is None
        ):
            base = None
        steps.append(Step(name, decide(base, local, row), local, row))
    return steps


def _first_action(name: str, local: bytes | None, row: Entry, scope: Scope) -> Action:
    if name in scope.excluded:
        return Action.KEEP
    if name in items.NEWER_ITEMS and not row.version and local is not None:
        return Action.PUBLISH  # The cloud has no value yet.
    is_protected = name in items.PROTECTED or name == items.AUDIT
    keeps = scope.keeps_differences or (is_protected and local is not None)
    return decide_unshared(local, row, keeps_differences=keeps)


def mark_shared(state: State, step: Step) -> None:
    """Record that the node shares an item from now on, starting from the step's local value."""
    if step.name in state.unshared and step.name in items.SETTINGS:
        state.initial[step.name] = step.local
    state.unshared -= {step.name}


def store(installation: Installation, state: State, files: Files | None) -> None:
    """Write the marker and the record. After a crash between them, the cloud's policies win.

    `files` is the scan that `state` accounts for. The marker is not written without a scan, or if
    it has changed since, because the directory may have been emptied meanwhile.
    """
    marker = marker_for(state.base)
    if files is not None and marker != files.marker == _read(installation, MARKER):
        write_if_changed(installation.data / MARKER, marker)
    write_state(installation, state)


def apply(installation: Installation, state: State, files: Files, steps: list[Step]) -> list[str]:
    """Perform all steps except publications, and store the record. The caller holds the lock.

    Returns:
        A message for each setting that this node cannot apply.

    Raises:
        OSError: A file cannot be written.
    """
    for step in steps:
        if step.action is Action.KEEP:
            state.unshared |= {step.name}
        if step.action in {Action.PUBLISH, Action.KEEP}:
            continue
        mark_shared(state, step)
        if step.action is Action.DISPLACE:
            _keep_copy(installation, step.name, step.local)
        if step.action is not Action.RECORD and items.is_file(step.name):
            _replace_file(installation, step)
        state.proposals.pop(step.name, None)
        if step.row == Entry():
            state.base.pop(step.name, None)
        else:
            state.base[step.name] = step.row
    if not state_path(installation).exists():
        # The record holds the initial settings, which the next lines overwrite.
        write_state(installation, state)
    problems = list(_apply_settings(installation, state))
    store(installation, state, files)
    return problems


def _keep_copy(installation: Installation, name: str, value: bytes | None) -> None:
    """Keep a local value. An empty copy stands for a deletion, or for a return to the default."""
    digest = hashlib.sha256(value or b"").hexdigest()[:8]
    path = copies_directory(installation) / f"{name.replace('/', '-')}.{digest}"
    write_if_changed(path, value or b"")
    log.warning("the cloud's version of %s replaces this node's, which is now %s", name, path)


def _replace_file(installation: Installation, step: Step) -> None:
    assert items.is_file(step.name)
    path = installation.data / step.name
    if (current := _read(installation, step.name)) != step.local:  # Edited since the scan.
        _keep_copy(installation, step.name, current)
    make_directory(path.parent)
    if step.row.value is None:
        path.unlink(missing_ok=True)
        sync_directory(path.parent)
    else:
        write_durably(path, step.row.value)
    log.info("applied version %d of %s", step.row.version, step.name)


def _apply_settings(installation: Installation, state: State) -> Iterator[str]:
    """Write the record's values to the node's files, and yield a message for each invalid one."""
    accepted = {}
    for name, applied in applied_values(installation).items():
        value = state.value(name)
        if value == applied or name in state.unshared:
            continue
        if name == items.TLS and installation.has_operator_certificate(installation.config()):
            state.unshared |= {name}  # The node's `certificate` setting still requires HTTPS.
            continue
        if name == items.PASSWORD and value is not None:
            secrets = msgspec.structs.replace(installation.secrets(), key=value.decode())
            installation.write_secrets(secrets)
        try:
            _check_storage_classes(
                installation, items.with_settings(installation.config(), {name: value})
            )
        except Refused as error:
            yield f"this node cannot apply the cloud's {items.label(name)}: {error.message}"
        else:
            accepted[name] = value
    old = installation.config()
    if (new := items.with_settings(old, accepted)) != old:
        if public_addresses(new) != public_addresses(old):
            former = tuple(sorted({*old.former, *public_addresses(old)}))
            new = msgspec.structs.replace(new, former=former)
        installation.write_config(new)
        log.info("applied the shared settings %s", ", ".join(map(items.label, accepted)))


def _check_storage_classes(installation: Installation, config: Config) -> None:
    """Raise Refused until the node's ring has the policies, because its daemons could not start."""
    if config.storage_classes and (epoch := RingStore(installation.ring).current()):
        from proxy.s3.storage_class import validate_mapping

        validate_mapping(config.storage_classes, epoch.policies)
