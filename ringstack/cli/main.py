"""Entry point of the `ringstack` command. Subcommands are imported lazily to keep startup fast."""

from __future__ import annotations

import errno
import importlib
import os
import shutil
import signal
import sys
from keyword import iskeyword
from pathlib import Path
from typing import Any

import click

from core.errors import RingstackError, describe
from ringstack.cli.audit import add_audit
from ringstack.cli.examples import add_examples, example_epilog
from ringstack.machine import packaged
from ringstack.machine.privileges import RootRequired, find_system_tools

COMMANDS = {
    "up": (".cloud.up", "Start a cloud on this machine, creating it on first use."),
    "down": (".cloud.down", "Stop the cloud."),
    "status": (".cloud.status", "Show processes, ports and memory usage."),
    "config": (".cloud.config", "Show, check and change the settings."),
    "env": (".cloud.env", "Print credentials for the openstack, aws and swift clients."),
    "console": (".cloud.console", "Print a single-use login link for the web console."),
    "password": (".cloud.password", "Reset the administrator password."),
    "token-key": (".services.token_keys", "List and rotate token encryption keys."),
    "encryption-key": (".services.encryption_keys", "Manage master keys for object encryption."),
    "logs": (".cloud.logs", "Show the logs of the daemons, or the audit log."),
    "doctor": (".cloud.doctor", "Check this machine and the running cloud."),
    "health": (".cloud.health", "Exit with status 0 if this node serves its clients."),
    "metrics": (".cloud.metrics", "Show metrics, and configure Prometheus to scrape them."),
    "backup": (".cluster.backup", "Back up and restore the cloud, a bucket or a volume."),
    "import": (".services.s3_import", "Import buckets and users from MinIO or another S3."),
    "replication": (".services.replication", "Replicate buckets to another S3 service."),
    "demo": (".demo.objects", "Upload a directory, kill a storage node, read all data back."),
    "upgrade": (".upgrade.command", "Show the progress of an upgrade, or prepare a rollback."),
    "node": (".cluster.node", "Add, list, drain, repair and remove cluster nodes."),
    "ring": (".cluster.ring", "Manage storage devices, data placement and rebalancing."),
    "ha": (".ha.command", "Keep the APIs running when any one node fails."),
    "nat": (".cloud.nat", "Enable or disable outbound NAT for guests."),
    "image": (".services.image", "Import images, or build images for databases and Spark."),
    "volume": (".services.volume", "Attach volumes to this machine, or export them over NBD."),
    "spark": (".services.spark", "Run a PySpark file as a job, and follow its output."),
    "queue": (".services.queue", "Repair the damaged log of a project's queues and topics."),
    "database": (".services.database", "Branch a database, or print its connection string."),
    "baremetal": (".baremetal.command", "Build the deploy ramdisk, or run a bare-metal lab."),
    "fsck": (".cluster.fsck", "Check that every object is complete (read-only)."),
    "sweep": (".cluster.sweep", "Run garbage collection on tombstones and unreferenced blobs."),
    "scrub": (".cluster.scrub", "Verify all stored data and repair corrupt records."),
    "meter": (".services.meter", "Show and verify metering, and test alarm e-mail."),
    "usage": (".services.usage", "Report monthly resource usage and cost by project."),
    "why": (".cluster.why", "Explain object placement, scheduling and authorization."),
    "test": (".testing.command", "Run a temporary cloud for the tests of your own software."),
    "check": ("sim.commands.check", "Run consistency checks and fault-injection tests."),
    "sim": (
        "sim.commands.simulate",
        "Run deterministic simulations of storage or the control plane.",
    ),
    "bench": ("bench.command", "Run load benchmarks."),
}

SECTIONS = {
    "Cloud": (
        "up",
        "down",
        "status",
        "config",
        "env",
        "console",
        "password",
        "logs",
        "doctor",
        "health",
        "metrics",
        "demo",
    ),
    "Cluster and storage": (
        "node",
        "ring",
        "ha",
        "backup",
        "import",
        "replication",
        "upgrade",
        "fsck",
        "scrub",
        "sweep",
        "why",
    ),
    "Services": (
        "image",
        "volume",
        "spark",
        "queue",
        "database",
        "baremetal",
        "nat",
        "encryption-key",
        "token-key",
        "meter",
        "usage",
    ),
    "Developer tools": ("test", "check", "sim", "bench"),
}


def reexec_as_root(arguments: list[str], data: Path) -> None:
    """Re-execute this command under `sudo`, or return if `sudo` is not installed."""
    from ringstack.machine.locate_data_dir import DATA_DIR_VARIABLE
    from ringstack.settings.initial import VARIABLES
    from ringstack.settings.schema import SETTINGS

    if sudo := shutil.which("sudo"):
        click.echo("the cloud is owned by root: re-running with sudo", err=True)
        # The PATH of sudo lacks this program, and sudo drops the variable that selects the cloud.
        command = ["env", f"{DATA_DIR_VARIABLE}={data}", sys.executable, *arguments]
        # Settings may be secrets, so only the names of their variables become arguments.
        variables = (*(setting.variable for setting in SETTINGS.values()), *VARIABLES)
        keys = ("ACCESS_KEY", "SECRET_KEY", "SESSION_TOKEN")
        variables += tuple(f"{side}_{key}" for side in ("SOURCE", "TARGET") for key in keys)
        preserved = [f"--preserve-env={name}" for name in variables if name in os.environ]
        os.execv(sudo, ["sudo", *preserved, *command])  # noqa: S606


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
        module = importlib.import_module(COMMANDS[cmd_name][0], "ringstack.cli")
        command: click.Command = getattr(
            module, cmd_name.replace("-", "_") + "_" * iskeyword(cmd_name)
        )
        add_examples(command, cmd_name)
        add_audit(command, cmd_name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by section without importing them."""
        del ctx
        width = max(map(len, COMMANDS))
        for title, names in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][1]) for name in names])

    def invoke(self, ctx: click.Context) -> Any:
        """Run a subcommand, and report expected errors as one line with exit code 1."""
        try:
            return super().invoke(ctx)
        except RingstackError as error:
            if isinstance(error, RootRequired) and ctx.obj:
                reexec_as_root(ctx.obj, error.data)
            raise click.ClickException(error.message) from error
        except PermissionError as error:
            if not os.geteuid():
                raise
            path_prefix = f"{error.filename}: " if error.filename else ""
            advice = (
                f"the command runs as the user {packaged.USER}, which needs access to the path"
                if packaged.is_service_user()
                else "if root runs or created the cloud, use `sudo ringstack "
                f"{ctx.invoked_subcommand} …`"
            )
            raise click.ClickException(f"{path_prefix}{error.strerror}; {advice}") from error
        except OSError as error:  # For example, a full or read-only disk, or a missing path.
            if error.errno in {errno.ENOSPC, errno.EDQUOT} and not error.filename:
                raise click.ClickException(
                    f"{error.strerror}: free some disk space first"
                ) from error
            if isinstance(error, TimeoutError):
                text = f"`ringstack {ctx.invoked_subcommand}` failed: {describe(error)}"
                raise click.ClickException(text) from error
            if not error.filename:
                raise
            raise click.ClickException(f"{error.filename}: {error.strerror}") from error


@click.group(cls=LazyGroup, epilog=example_epilog("up --detach"))
@click.version_option(package_name="ringstack")
def main() -> None:
    """Ringstack: a small private cloud with S3, Swift and OpenStack-compatible APIs.

    To manage buckets, servers and users, use `aws` or `openstack` with the credentials from
    `ringstack env`.
    """
    # Otherwise numpy starts one thread per CPU, each spinning for 0.1 s, in this process and every
    # daemon.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    find_system_tools()
    # Exit normally on SIGTERM, so that the command's child processes are also stopped.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))


if __name__ == "__main__":
    main()
