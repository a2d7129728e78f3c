"""System-wide installation of the command and its systemd unit (`make install`).

Run `python -m cli.cloud.systemd [--data DIR]` as root. The installation is idempotent.
"""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

import click

from cli.cloud.compute_prerequisites import INSTALLED_COMMAND
from cli.locate_data_dir import SYSTEM_DATA_DIR_FILE
from cli.options import data_option
from core.errors import Conflict, Refused
from core.real import write_durably

COMMAND = INSTALLED_COMMAND.relative_to("/")
UNIT = Path("etc/systemd/system/ringstack.service")


def unit_text(command: Path, data: Path) -> str:
    """Return the systemd unit in which `command` starts the cloud in `data`.

    The unit runs as root, which servers require.
    """
    quoted_command = f'"{escaped(command)}"'
    data_argument = f'--data "{escaped(data)}"'
    return f"""[Unit]
Description=Ringstack, a small cloud
Wants=network-online.target
After=network-online.target
RequiresMountsFor="{escaped(data)}"

[Service]
Type=forking
PIDFile={str(data).replace("%", "%%")}/run/supervisor.pid
ExecStart={quoted_command} up --detach {data_argument}
ExecStop={quoted_command} down {data_argument}
TimeoutStartSec=180
TimeoutStopSec=180
Restart=on-failure
LimitNOFILE=65536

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


@click.command()
@data_option
def install(data: Path) -> None:
    """Install the `ringstack` command for all users, and start the cloud at boot."""
    if os.geteuid():
        raise click.ClickException("installation requires root: run `sudo make install`")
    program = Path(sys.prefix) / "bin" / "ringstack"
    for line in install_all(Path("/"), program, data):
        click.echo(line)
    if not Path("/run/systemd/system").exists() or shutil.which("systemctl") is None:
        click.echo("systemd is not running: start the cloud with `ringstack up`")
        return
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    subprocess.run(["systemctl", "enable", "ringstack"], check=True)
    click.echo("the cloud will start at boot; to start it now, run: systemctl start ringstack")


if __name__ == "__main__":
    install()
