"""Entry point of the `ringstack` command. Subcommands are imported lazily to keep startup fast."""

from __future__ import annotations

import errno
import importlib
import os
import shutil
import signal
import sys
from pathlib import Path
from typing import Any

import click

from core.errors import Refused, RingstackError, describe

COMMANDS = {
    "up": ("cli.cloud.up", "Start a cloud on this machine (made at the first start)."),
    "down": ("cli.cloud.down", "Stop the cloud."),
    "status": ("cli.cloud.status", "Every process, with its ports and memory."),
    "env": ("cli.cloud.env", "Credentials of this cloud for the usual tools."),
    "console": ("cli.cloud.console", "A link that opens the console in a browser, once."),
    "password": ("cli.cloud.password", "A new password for the administrator."),
    "keys": ("cli.services.token_keys", "Keys that seal tokens, and their rotation."),
    "key": ("cli.services.encryption_keys", "Master keys of encrypted objects."),
    "logs": ("cli.cloud.logs", "Recent log lines of the daemons."),
    "doctor": ("cli.cloud.doctor", "Check this machine and the running cloud."),
    "demo": ("cli.demo.objects", "Store a directory, kill a storage node, read everything back."),
    "node": ("cli.cluster.node", "Machines of this cloud: let them join, list and remove them."),
    "ring": ("cli.cluster.ring", "Devices, placement and rebalancing."),
    "nat": ("cli.cloud.nat", "Let guests out to the world by this machine's address."),
    "image": ("cli.services.image", "Images: from files, URLs and the indexes of distributions."),
    "volume": (
        "cli.services.volume",
        "Volumes on this machine: a block device, or an NBD address.",
    ),
    "fsck": ("cli.fsck.command", "Prove that every object is there in full, or say what is not."),
    "sweep": ("cli.cluster.sweep", "Reclaim tombstones, drop blobs that nothing names."),
    "scrub": ("cli.cluster.scrub", "Read and verify everything now; repair what is bad."),
    "meter": ("cli.services.meter", "What the cloud measures of itself."),
    "usage": ("cli.services.usage", "Who had what in a month, and what it cost."),
    "why": ("cli.cluster.why", "Why an object or a server is where it is."),
    "check": (
        "cli.testing.check",
        "Does the cloud agree with itself? And fault tests on clusters of their own.",
    ),
    "sim": ("cli.testing.sim", "Deterministic simulation of the storage cluster."),
    "bench": ("cli.testing.bench", "Load benchmarks."),
}


SYSTEM_TOOLS = ("/usr/local/sbin", "/usr/sbin", "/sbin")


def find_system_tools() -> None:
    """Add the sbin directories to the PATH of this process and its children.

    This is needed after `su`, which keeps the unprivileged user's PATH.
    """
    directories = os.environ.get("PATH", os.defpath).split(":")
    os.environ["PATH"] = ":".join(dict.fromkeys((*directories, *SYSTEM_TOOLS)))


class RootRequired(Refused):
    """Error raised when root owns the files and daemons of the cloud in `data`."""

    def __init__(self, reason: str, data: Path) -> None:
        super().__init__("OfRoot", f"{reason} {data}: call this with `sudo`")
        self.data = data


def again_as_root(arguments: list[str], data: Path) -> None:
    """Re-execute this command under `sudo`, or return if `sudo` is not installed."""
    from cli.locate_data_dir import VARIABLE

    if sudo := shutil.which("sudo"):
        click.echo("the cloud is root's: going on with sudo", err=True)
        # The PATH of sudo lacks this program, and sudo drops the variable that selects the cloud.
        os.execv(sudo, ["sudo", "env", f"{VARIABLE}={data}", sys.executable, *arguments])  # noqa: S606


class LazyGroup(click.Group):
    """A command group that imports each subcommand on demand."""

    def __call__(self) -> Any:
        """Run as the main program, passing the original arguments as the context's `obj`."""
        return self.main(obj=sys.orig_argv[1:])

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in their typical order of use."""
        del ctx
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import one command."""
        del ctx
        if cmd_name not in COMMANDS:
            return None
        module = importlib.import_module(COMMANDS[cmd_name][0])
        command: click.Command = getattr(module, cmd_name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        del ctx
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in COMMANDS.items()])

    def invoke(self, ctx: click.Context) -> Any:
        """Run a subcommand, and report expected errors as one line with exit code 1."""
        try:
            return super().invoke(ctx)
        except RingstackError as error:
            if isinstance(error, RootRequired) and ctx.obj:
                again_as_root(ctx.obj, error.data)
            raise click.ClickException(error.message) from error
        except PermissionError as error:
            if not os.geteuid():
                raise
            path_prefix = f"{error.filename}: " if error.filename else ""
            text = f"{path_prefix}{error.strerror}; what root runs or has made needs `sudo ringstack {ctx.invoked_subcommand} …`"
            raise click.ClickException(text) from error
        except OSError as error:  # For example, a full or read-only disk, or a missing path.
            if error.errno in {errno.ENOSPC, errno.EDQUOT} and not error.filename:
                raise click.ClickException(f"{error.strerror}: make some room first") from error
            if isinstance(error, TimeoutError):
                text = f"`ringstack {ctx.invoked_subcommand}` failed: {describe(error)}"
                raise click.ClickException(text) from error
            if not error.filename:
                raise
            raise click.ClickException(f"{error.filename}: {error.strerror}") from error


@click.group(cls=LazyGroup)
@click.version_option(package_name="ringstack")
def main() -> None:
    """Ringstack: a small private cloud with S3, Swift and OpenStack-compatible APIs."""
    # Otherwise numpy starts one thread per CPU, each spinning for 0.1 s, in this process and every
    # daemon.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    find_system_tools()
    # Exit normally on SIGTERM, so that the command's child processes are also stopped.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))


if __name__ == "__main__":
    main()
