"""System-wide installation of the command and its systemd unit (`make install`).

Run `python -m ringstack.cli.cloud.systemd [--data DIR]` as root. The installation is idempotent,
and `--uninstall` reverses it.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

import click

from core.errors import Conflict, Refused
from core.real import write_durably
from ringstack.machine import packaged
from ringstack.machine.compute_prerequisites import INSTALLED_COMMAND
from ringstack.machine.locate_data_dir import (
    SYSTEM_DATA_DIR_FILE,
    canonical_data_dir,
    default_data,
    expand_path,
)

COMMAND = INSTALLED_COMMAND.relative_to("/")
UNIT = Path("etc/systemd/system/ringstack.service")
PACKAGE_UNIT = Path(__file__).parents[3] / "deploy/debian/ringstack.service"
SHARED_KEYS = frozenset(  # The settings that both units have in common.
    {"Type", "KillMode", "SuccessExitStatus", "Restart", "RestartSec", "OOMPolicy", "LimitNOFILE"}
    | {"TimeoutStartSec", "TimeoutStopSec"}
)


def unit_text(command: Path, data: Path) -> str:
    """Return the systemd unit in which `command` starts the cloud in `data`.

    The unit runs everything as root, which servers require. It has the start and stop behaviour of
    the Debian package's unit, but not its user and sandbox.
    """
    lines = PACKAGE_UNIT.read_text().splitlines()
    shared = "\n".join(line for line in lines if line.partition("=")[0] in SHARED_KEYS)
    return f"""[Unit]
Description=Ringstack, a small cloud
Wants=network-online.target
After=network-online.target
RequiresMountsFor="{escaped(data)}"

[Service]
ExecStart="{escaped(command)}" up --data "{escaped(data)}"
{shared}

[Install]
WantedBy=multi-user.target
"""


def escaped(path: Path) -> str:
    """Escape a path for a unit file, or raise Refused if it has control characters."""
    text = str(path)
    if any(ord(character) < 32 for character in text):
        raise Refused("BadPath", f"{text!r} is not allowed in a systemd unit")
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")


def install_all(root: Path, program: Path, data: Path) -> list[str]:
    """Install the command and unit under `root`, usually /, and return report lines.

    Raises:
        Conflict: Another program already has the command's path.
        OSError: A file could not be written.
    """
    link, data_dir_file, unit = (
        root / COMMAND,
        root / SYSTEM_DATA_DIR_FILE.relative_to("/"),
        root / UNIT,
    )
    if link.exists() and not link.is_symlink():
        raise Conflict("OtherCommand", f"{link} is another program: remove it first")
    for path in (link, data_dir_file, unit):
        # All users must be able to read these directories.
        path.parent.mkdir(0o755, parents=True, exist_ok=True)
    link.unlink(missing_ok=True)
    link.symlink_to(program)
    write_durably(data_dir_file, os.fsencode(f"{data}\n"), 0o644)
    write_durably(unit, unit_text(link, data).encode(), 0o644)
    return [
        f"{link}: command installed for all users",
        f"{unit}: starts the cloud in {data}",
        *warnings(program),
    ]


def warnings(program: Path) -> list[str]:
    """Return a warning if a non-root user owns the program that root will run.

    The program is linked and not copied, so its owner can still change it.
    """
    existing_path = next(path for path in (program, *program.parents) if path.exists())
    owner_uid = existing_path.stat().st_uid
    if not owner_uid:
        return []
    owner_name = pwd.getpwuid(owner_uid).pw_name
    return [
        (
            f"{existing_path} belongs to {owner_name}, and that user can change code that "
            "root runs: to prevent this, install from a clone owned by root"
        )
    ]


def uninstall_all(root: Path) -> list[str]:
    """Remove the files that `install_all` created under `root`, and return report lines."""
    link, data_dir_file = root / COMMAND, root / SYSTEM_DATA_DIR_FILE.relative_to("/")
    if not data_dir_file.exists():
        return ["nothing to remove: `make install` has not run on this machine"]
    data = os.fsdecode(data_dir_file.read_bytes()).removesuffix("\n")
    candidates = (root / UNIT, *([link] if link.is_symlink() else []), data_dir_file)
    paths = [path for path in candidates if os.path.lexists(path)]
    for path in paths:
        path.unlink()
    with contextlib.suppress(OSError):  # The directory has other files.
        data_dir_file.parent.rmdir()
    return [*(f"{path}: removed" for path in paths), f"{data}: the data and the keys remain here"]


def systemctl(*arguments: str) -> bool:
    """Run systemctl, or return False if systemd is not running."""
    if not Path("/run/systemd/system").exists() or shutil.which("systemctl") is None:
        return False
    subprocess.run(["systemctl", *arguments], check=True)
    return True


@click.command()
@click.option("--data", type=click.Path(file_okay=False, path_type=Path), default=default_data)
@click.option("--uninstall", is_flag=True, help="Remove the command and the service.")
def install(data: Path, *, uninstall: bool) -> None:
    """Install the `ringstack` command for all users, and start the cloud at boot."""
    if not uninstall and packaged.UNIT.exists():
        raise click.ClickException("the Debian package is installed: use it, or remove it first")
    if os.geteuid():
        target = "uninstall" if uninstall else "install"
        raise click.ClickException(f"this requires root: run `sudo make {target}`")
    if uninstall:
        if SYSTEM_DATA_DIR_FILE.exists() and ("/" / UNIT).exists():
            systemctl("disable", "--now", "ringstack")
        click.echo("\n".join(uninstall_all(Path("/"))))
        systemctl("daemon-reload")
        return
    program = Path(sys.prefix) / "bin" / "ringstack"
    data = canonical_data_dir(expand_path(data))
    click.echo("\n".join(install_all(Path("/"), program, data)))
    if not systemctl("daemon-reload"):
        click.echo("systemd is not running: start the cloud with `ringstack up`")
        return
    systemctl("enable", "ringstack")
    click.echo("the cloud will start at boot; to start it now, run: systemctl start ringstack")


if __name__ == "__main__":
    install()
