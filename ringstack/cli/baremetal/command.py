"""The `ringstack baremetal` command group."""

from __future__ import annotations

import click

from ringstack.cli.baremetal.lab import lab
from ringstack.cli.baremetal.ramdisk import ramdisk


@click.group()
def baremetal() -> None:
    """Build the deploy ramdisk, and run a lab of emulated machines.

    Use `openstack baremetal` to manage nodes.
    """


baremetal.add_command(ramdisk)
baremetal.add_command(lab)
