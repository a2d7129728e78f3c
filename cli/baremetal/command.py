"""The `ringstack baremetal` command group."""

from __future__ import annotations

import click


@click.group()
def baremetal() -> None:
    """Build the deploy ramdisk, and run a lab of emulated machines.

    Use `openstack baremetal` to manage nodes.
    """
