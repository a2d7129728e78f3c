"""The list of the control-plane services.

The API process, the simulator, the migrations, the catalog, the access matrix and `--without`
derive from this list. It holds the facts that are needed without importing a service, because a
disabled service is never imported. See docs/internals/services.md.
"""

from __future__ import annotations

import importlib
from collections.abc import Collection
from typing import TYPE_CHECKING, Any, NamedTuple

from core.errors import Refused

if TYPE_CHECKING:
    from core.service.definition import ServiceDefinition
    from core.sql.database import Schema


class ServiceEntry(NamedTuple):
    """A service in the list.

    Attributes:
        name: The name for `--without`.
        package: The package whose `app` module holds the service's `DEFINITION`.
        requires: The optional services that this service calls or imports.
        daemon: The name of the supervised process that only this service needs.
        optional: Whether `--without` accepts the service.
        version_table: The table that holds the Alembic revision, if the service has tables.
        follows: Whether disabling a required service also disables this one. A service that is
            newer than its requirement needs this, because existing settings cannot name it.
    """

    name: str
    package: str
    requires: tuple[str, ...] = ()
    daemon: str = ""
    optional: bool = True
    version_table: str = ""
    follows: bool = False

    def load(self) -> ServiceDefinition[Any]:
        """Import the service and return its definition."""
        definition: ServiceDefinition[Any] = importlib.import_module(
            f"{self.package}.app"
        ).DEFINITION
        return definition

    def load_schema(self) -> Schema:
        """Import and return the tables and migrations of an entry that has a `version_table`."""
        schema: Schema = importlib.import_module(f"{self.package}.migrations").SCHEMA
        return schema


# Services open in this order, so each one follows the services that it requires.
SERVICES = (
    ServiceEntry("identity", "authd", optional=False, version_table="identity_version"),
    ServiceEntry("iam", "ringstack.services.iam", optional=False),
    ServiceEntry(
        "messaging",
        "ringstack.services.queues.control_plane",
        daemon="queued",
        version_table="messaging_version",
    ),
    ServiceEntry("image", "imaged", version_table="image_version"),
    ServiceEntry(
        "block-storage",
        "blockd",
        requires=("image",),
        daemon="blockd",
        version_table="block_version",
    ),
    ServiceEntry("network", "networkd", version_table="network_version"),
    ServiceEntry("key-manager", "ringstack.services.key_manager", version_table="secret_version"),
    ServiceEntry(
        "compute-api",
        "computed",
        requires=("block-storage", "network"),
        version_table="compute_version",
    ),
    ServiceEntry(
        "load-balancer",
        "ringstack.services.load_balancer",
        requires=("network", "key-manager"),
        version_table="balancer_version",
        follows=True,
    ),
    ServiceEntry(
        "ec2",
        "ringstack.services.ec2",
        requires=("compute-api",),
        optional=False,
        version_table="ec2_version",
        follows=True,
    ),
    ServiceEntry(
        "managed-guests",
        "ringstack.services.managed_guests",
        requires=("compute-api",),
        version_table="guest_version",
        follows=True,
    ),
    ServiceEntry(
        "database",
        "ringstack.services.database",
        requires=("managed-guests",),
        version_table="database_version",
        follows=True,
    ),
    ServiceEntry(
        "data-processing",
        "ringstack.services.spark",
        requires=("managed-guests",),
        version_table="spark_version",
        follows=True,
    ),
    ServiceEntry(
        "baremetal",
        "ringstack.services.baremetal",
        requires=("compute-api",),
        version_table="baremetal_version",
        follows=True,
    ),
    ServiceEntry(
        "orchestration",
        "ringstack.services.orchestration",
        requires=("compute-api",),
        version_table="stack_version",
    ),
    ServiceEntry(
        "telemetry",
        "ringstack.services.telemetry",
        requires=("compute-api",),
        daemon="meterd",
        version_table="meter_version",
    ),
    ServiceEntry("operate", "ringstack.apid.operate"),
)
# Not a service: it has no API, and only `ringstack ha enable` creates its tables.
CLUSTER_STATE = ServiceEntry(
    "cluster", "ringstack.noded.cluster_state", version_table="cluster_version"
)
SCHEMA_OWNERS = tuple(entry for entry in (*SERVICES, CLUSTER_STATE) if entry.version_table)
OPTIONAL = tuple(entry.name for entry in SERVICES if entry.optional)
# The services that the storage profile disables. The console's storage pages need `operate`.
NOT_FOR_STORAGE = tuple(name for name in OPTIONAL if name != "operate")
COMPUTE = "compute"  # Not a service: `--without compute` disables the guests of one machine.


def disabled_services(without: Collection[str]) -> set[str]:
    """Return the names in `without`, and those of the services that require one of them."""
    disabled = set(without)
    for entry in SERVICES:
        if not disabled.isdisjoint(entry.requires):
            disabled.add(entry.name)
    return disabled


def enabled_services(without: Collection[str]) -> list[ServiceEntry]:
    """Return the services that remain enabled, in the order in which they open.

    Raises:
        Refused: `without` has an unknown name, or a service that an enabled service requires.
    """
    if unknown := sorted(set(without) - {COMPUTE, *OPTIONAL}):
        choices = ", ".join((COMPUTE, *OPTIONAL))
        raise Refused("UnknownService", f"cannot disable {unknown[0]}: choose from {choices}")
    disabled = disabled_services(without)
    dependents = [
        entry.name
        for entry in SERVICES
        if entry.name in disabled and entry.name not in without and not entry.follows
    ]
    if dependents:
        options = " ".join(f"--without {name}" for name in dependents)
        names = ", ".join(name for name in OPTIONAL if name in without)
        raise Refused(
            "ServiceRequired",
            f"cannot run without {names}, because enabled services need them: also pass {options}",
        )
    return [entry for entry in SERVICES if entry.name not in disabled]


def runs_guests(without: Collection[str]) -> bool:
    """Return True if a machine with this `without` setting runs guests and their networks."""
    return COMPUTE not in without and "compute-api" not in without
