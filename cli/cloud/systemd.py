"""`make install`: the command for everybody on the machine, and a service of systemd that starts the cloud with it.

`python -m cli.cloud.systemd [--data DIR]`, as root. Running it again changes nothing but what is new.
"""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

import click

from cli.cloud.compute_prerequisites import INSTALLED
from cli.locate_data_dir import MACHINE_NOTE
from cli.options import data_option
from core.errors import Conflict, Refused
from core.real import write_durably

COMMAND = INSTALLED.relative_to("/")
UNIT = Path("etc/systemd/system/ringstack.service")


def unit_text(command: Path, data: Path) -> str:
    """The service: `command` starts the cloud in `data`, as root, without whom there are no servers. Pure."""
    called = f'"{escaped(command)}"'
    where = f'--data "{escaped(data)}"'
    return f"""[Unit]
Description=Ringstack, a small cloud
Wants=network-online.target
After=network-online.target
RequiresMountsFor="{escaped(data)}"

[Service]
Type=forking
PIDFile={str(data).replace("%", "%%")}/run/supervisor.pid
ExecStart={called} up --detach {where}
ExecStop={called} down {where}
TimeoutStartSec=180
TimeoutStopSec=180
Restart=on-failure
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


def escaped(path: Path) -> str:
    """A path as it stands in a service file. Raises Refused for one that cannot. Pure."""
    text = str(path)
    if any(ord(one) < 32 for one in text):
        raise Refused("BadPath", f"{text!r} cannot stand in a service of systemd")
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")


def install_all(root: Path, program: Path, data: Path) -> list[str]:
    """Put the command and the service below `root` (usually /); what was done, in words. Raises Conflict, OSError."""
    link, note, unit = root / COMMAND, root / MACHINE_NOTE.relative_to("/"), root / UNIT
    if link.exists() and not link.is_symlink():
        raise Conflict("OtherCommand", f"{link} is another program: remove it first")
    for path in (link, note, unit):
        path.parent.mkdir(0o755, parents=True, exist_ok=True)  # all users read these
    link.unlink(missing_ok=True)
    link.symlink_to(program)
    write_durably(note, os.fsencode(f"{data}\n"), 0o644)
    write_durably(unit, unit_text(link, data).encode(), 0o644)
    return [
        f"{link}: the command, for all users",
        f"{unit}: starts the cloud in {data}",
        *warnings(program),
    ]


def warnings(program: Path) -> list[str]:
    """That somebody else than root decides what root runs from now on: the program stays where it is."""
    place = next(path for path in (program, *program.parents) if path.exists())
    writer = place.stat().st_uid
    if not writer:
        return []
    who = pwd.getpwuid(writer).pw_name
    return [
        f"{place} belongs to {who}, who can change what root runs: install from a clone of root's if that is too much"
    ]


@click.command()
@data_option
def install(data: Path) -> None:
    """Put `ringstack` on everybody's path, and have the machine start the cloud."""
    if os.geteuid():
        raise click.ClickException("this needs root: sudo make install")
    program = Path(sys.prefix) / "bin" / "ringstack"
    for line in install_all(Path("/"), program, data):
        click.echo(line)
    if not Path("/run/systemd/system").exists() or shutil.which("systemctl") is None:
        click.echo("systemd does not run here: the cloud is started with `ringstack up`")
        return
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    subprocess.run(["systemctl", "enable", "ringstack"], check=True)
    click.echo("it starts with the machine; now: systemctl start ringstack")


if __name__ == "__main__":
    install()
