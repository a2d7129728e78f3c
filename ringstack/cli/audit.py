"""Audit events for the commands that change a cloud without an API request."""

from __future__ import annotations

import contextlib
import functools
import os
import pwd
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import click

from core.errors import Corrupt, Refused, RingstackError

# The audited commands, each with the parameters that name its resource.
AUDITED: dict[str, tuple[str, ...]] = {
    "password": (),
    "check cloud": (),
    "config set": ("words",),
    "config unset": ("names",),
    "backup adopt-volume": ("volume_id",),
    "backup create": ("output",),
    "backup download": ("name", "output"),
    "backup export-image": ("volume_id", "output"),
    "backup key": ("rotate",),
    "backup confirm": (),
    "backup prune": ("forget",),
    "backup restore": ("source",),
    "backup restore-cloud": ("name",),
    "backup restore-bucket": ("source", "new_name", "to_project"),
    "backup restore-server": ("source", "new_name", "to_project"),
    "backup restore-volume": ("source", "new_name", "to_project"),
    "encryption-key create": ("name",),
    "encryption-key disable": ("name",),
    "encryption-key enable": ("name",),
    "encryption-key rotate": ("name",),
    "token-key rotate": (),
    "ha enable": (),
    "ha replace": ("old", "new"),
    "ha switchover": ("node",),
    "import s3": ("url", "project", "dry_run"),
    "metrics rotate": (),
    "nat on": (),
    "nat off": (),
    "node drain": ("name", "dry_run"),
    "node join": ("address",),
    "node remove": ("name",),
    "node repair": (),
    "node token": (),
    "node undrain": ("name",),
    "ring abort": (),
    "ring add": ("node", "path"),
    "ring apply": (),
    "ring create": (),
    "ring drain": ("device",),
    "ring pause": (),
    "ring remove": ("device",),
    "ring replace": ("device",),
    "ring resume": (),
    "ring set-weight": ("device", "weight"),
    "ring throttle": ("rate_mib_s",),
    "ring unstage": (),
    "upgrade rollback": (),
    "fsck": ("rebuild",),
    "sweep": (),
}
# Commands that change nothing unless one of these flags is given.
ONLY_WITH_FLAG = {"check cloud": ("mend", "remove"), "fsck": ("rebuild",)}


def add_audit(command: click.Command, path: str) -> None:
    """Make the command at `path`, such as `ring`, and its subcommands record audit events."""
    if path in AUDITED and command.callback and not hasattr(command.callback, "is_audited"):
        command.callback = _audited(command.callback, path)
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            add_audit(subcommand, f"{path} {name}")


def _audited(callback: Callable[..., Any], path: str) -> Callable[..., Any]:
    @functools.wraps(callback)
    def run(**parameters: Any) -> Any:
        if path in ONLY_WITH_FLAG and not any(map(parameters.get, ONLY_WITH_FLAG[path])):
            return callback(**parameters)
        try:
            value = callback(**parameters)
        # A rejected command leaves the data directory untouched.
        except (Refused, Corrupt, click.ClickException, click.Abort):
            raise
        except SystemExit as error:
            _record(path, parameters, "error" if error.code else "success")
            raise
        except BaseException as error:
            _record(path, parameters, "error" if isinstance(error, Exception) else "interrupted")
            raise
        _record(path, parameters, "success")
        return value

    vars(run)["is_audited"] = True
    return run


def _record(path: str, parameters: Mapping[str, Any], result: str) -> None:
    # Imported here, so that other commands start faster.
    from core.installation import Installation
    from core.observability.audit import AuditLog, Operation, sync
    from core.observability.request_scope import LOCAL, Actor

    installation, audit_log = Installation(parameters["data"]), AuditLog()
    with contextlib.suppress(RingstackError, OSError):  # A failed command may have left no cloud.
        audit_log.open(installation.audit, installation.config().log)
    operation = Operation("cli", path, _resource(path, parameters))
    peer = os.environ.get("SSH_CONNECTION", "").partition(" ")[0] or "local"
    audit_log.record(
        Actor(LOCAL, _operator()), operation, result, time.time_ns() // 1000, peer=peer
    )
    sync(audit_log.take_unsynced())


def _resource(path: str, parameters: Mapping[str, Any]) -> str:
    if path == "config set":
        return " ".join(_assigned_keys(parameters["words"]))
    if path == "config unset":
        return " ".join(parameters["names"])
    names = (name for name in AUDITED[path] if parameters[name] is not None)
    return " ".join(f"{name}={parameters[name]}" for name in names)


def _assigned_keys(words: Sequence[str]) -> Iterator[str]:
    """Yield the keys of `KEY VALUE` and `KEY=VALUE` arguments. A value may be a secret."""
    remaining = iter(words)
    for word in remaining:
        key, has_value, _ = word.partition("=")
        if not has_value:
            next(remaining, None)
        yield key


def _operator() -> str:
    """Return the name of the Unix user that has started the command, also through `sudo`."""
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return f"uid {os.getuid()}"
