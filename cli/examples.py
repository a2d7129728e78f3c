"""Usage examples that end the `--help` page of every command."""

from __future__ import annotations

import click

# Maps each command path to the arguments of its example. A group's example names a subcommand.
EXAMPLE_ARGUMENTS = {
    "up": "--detach --devices 4",
    "down": "--data /srv/ringstack",
    "status": "--json",
    "env": "> openrc && . ./openrc",
    "console": "",
    "password": "--prompt",
    "logs": "-f -n 50 proxy-0",
    "doctor": "",
    "metrics": "config",
    "metrics config": "--token-file /etc/prometheus/ringstack.token",
    "metrics rotate": "",
    "metrics show": "| grep ringstack_device_up",
    "metrics token": "> /etc/prometheus/ringstack.token",
    "demo": "--tree /usr/share/doc",
    "node": "list",
    "node join": "10.0.0.1:7100 --token TOKEN --cluster-listen 10.0.0.2:7100",
    "node list": "",
    "node remove": "node3 --lost",
    "node repair": "",
    "node token": "--valid 30",
    "ring": "status",
    "ring abort": "",
    "ring add": "--path /mnt/disk5 --zone 2",
    "ring apply": "--detach",
    "ring create": "--part-power 10 --policy standard:replicated:3",
    "ring drain": "3",
    "ring follow": "",
    "ring locate": "AUTH_test",
    "ring pause": "",
    "ring plan": "",
    "ring remove": "3",
    "ring replace": "3",
    "ring resume": "",
    "ring set-weight": "3 50",
    "ring show": "--staged",
    "ring status": "",
    "ring throttle": "50",
    "ring unstage": "",
    "upgrade": "status",
    "upgrade rollback": "",
    "upgrade status": "--json",
    "fsck": "--deep",
    "scrub": "--rate 50 --wait",
    "sweep": "",
    "why": "server web1",
    "why object": "photos cat.jpg",
    "why request": "REQUEST_ID",
    "why server": "web1",
    "image": "import debian-12.qcow2",
    "image import": "debian-12.qcow2 --name debian-12",
    "volume": "export data1",
    "volume attach": "data1 --read-only",
    "volume detach": "data1",
    "volume export": "data1 --snapshot nightly",
    "volume exports": "",
    "nat": "on",
    "nat off": "",
    "nat on": "",
    "encryption-key": "list",
    "encryption-key create": "backups",
    "encryption-key disable": "backups",
    "encryption-key enable": "backups",
    "encryption-key list": "",
    "encryption-key rotate": "backups",
    "token-key": "rotate",
    "token-key list": "",
    "token-key rotate": "--keep 4",
    "meter": "config",
    "meter config": "",
    "meter verify": "--since 2026-12-01",
    "usage": "--month 2026-12 --csv",
    "check": "cloud",
    "check block-crash": "--seed 7 --points all",
    "check cloud": "--repair",
    "check durable": "--nodes 6 --objects 5000",
    "check linear": "--seconds 60 --nemesis kill",
    "check plane": "--minutes 5",
    "check rebalance": "--nodes 6 --joiners 3",
    "sim": "--control-plane --scenario all",
    "bench": "object",
    "bench block": "--seconds 5",
    "bench boot": "--servers 3",
    "bench identity": "--seconds 5",
    "bench mixed": "--seconds 60 --clients 16",
    "bench object": "--api s3 --rounds 3",
    "bench ring": "",
}


def example_epilog(command_line: str) -> str:
    """Return a help epilog that shows `ringstack COMMAND_LINE` without rewrapping it."""
    return f"\b\nExample:\n  ringstack {command_line}".rstrip()


def add_examples(command: click.Command, path: str) -> None:
    """Set the help epilog of the command at `path`, such as `ring add`, and of its subcommands."""
    command.epilog = example_epilog(f"{path} {EXAMPLE_ARGUMENTS.get(path, '')}")
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            add_examples(subcommand, f"{path} {name}")
