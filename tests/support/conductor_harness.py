"""The bare-metal conductor in virtual time, with a model of one machine and its ramdisk."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

import sqlalchemy as sa

from authd.identity_api import IdentityAPI
from blockd.volume_api import VolumeAPI
from core.api.context import RequestContext
from core.auth.policy import PolicyFile
from core.auth.service_token import SERVICE
from core.errors import RingstackError
from core.service.context import ServiceContext
from core.service.definition import ServiceDefinition
from core.sql import rows
from core.sql.database import Connection
from imaged.image_api import ImageAPI
from networkd.port_api import PortAPI
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.conductor import operations, ramdisk, records
from ringstack.services.baremetal.conductor.power import sync_power_forever
from ringstack.services.baremetal.conductor.worker import create_worker
from ringstack.services.baremetal.drivers.catalog import DRIVERS
from ringstack.services.baremetal.drivers.controller import Controller
from ringstack.services.baremetal.migrations import SCHEMA
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow
from tests.support.services.compute_harness import Killed
from tests.support.services.guest_harness import GuestHarness

MAC = "52:54:00:12:34:56"


@dataclass
class ModelMachine:
    """A machine whose ramdisk performs one step each second.

    Attributes:
        error: The error of every call to the controller.
        is_silent: The ramdisk sends no request.
        token: The token that the running ramdisk has.
        task: The task that the ramdisk is performing.
        running: The device from which the machine booted, or None while it is off.
    """

    error: RingstackError | None = None
    is_silent: bool = False
    boot_device: str = "disk"
    running: str | None = None
    token: str | None = None
    task: str | None = None
    task_error: str | None = None
    disk_bytes: int = 8 * protocol.GIB
    finished_tasks: list[str] = field(default_factory=list)

    def inventory(self) -> protocol.Inventory:
        """Return the machine's hardware report."""
        return {
            "cpu": {"count": 2, "architecture": "x86_64"},
            "memory": {"physical_mb": 1024},
            "boot": {"current_boot_mode": "bios"},
            "disks": [{"name": "/dev/sda", "size": self.disk_bytes}],
            "interfaces": [{"mac_address": MAC}],
        }


def _controller_class(machine: ModelMachine) -> type[Controller]:
    class ModelController(Controller):
        is_remote = True

        async def power_state(self) -> str:
            if machine.error:
                raise machine.error
            return states.POWER_ON if machine.running else states.POWER_OFF

        async def set_power(self, target: str) -> None:
            if target == states.SOFT_POWER_OFF:  # The model ignores the power button.
                return
            machine.running = machine.boot_device if target == states.POWER_ON else None
            machine.token = machine.task = None

        async def set_boot_device(self, device: str, *_: object, **__: object) -> None:
            machine.boot_device = device

    return ModelController


async def _open_service(context: ServiceContext) -> Service:
    apis = context.require(PortAPI), context.require(ImageAPI), context.require(IdentityAPI).vault
    policy = context.policy(PolicyFile("baremetal.yaml", ()))
    volumes = context.require(VolumeAPI)
    return Service(
        context.env,
        context.database,
        policy,
        "node1",
        *apis,
        volumes=volumes,
        cluster_key=context.secrets.cluster_key,
    )


class ConductorHarness(GuestHarness):
    """A cloud with a provisioning network and one enrolled node."""

    definitions = (
        ServiceDefinition(_open_service, [], SCHEMA, create_worker, loops=[sync_power_forever]),
    )

    def __init__(self, directory: Path, machine: ModelMachine) -> None:
        super().__init__(directory, hosts=0)
        self.loop.set_exception_handler(lambda *_: None)
        self.machine, self.metal = machine, self.context.require(Service)
        self.caller = RequestContext(self.metal.policy, SERVICE)
        self.image_id = self.metal.new_id()
        self.images.add(self.image_id)
        flat = {"provider:network_type": "flat", "provider:physical_network": "metal"}
        network = self._create("network", name="provisioning", **flat)
        self._create("subnet", network_id=network["id"], cidr="10.77.0.0/24", ip_version=4)
        node = operations.new_node(self.metal, "redfish")
        self.node_id = node["id"]
        self.transact(lambda db: operations.insert_node(self.metal, db, node))
        port = operations.new_port(self.metal, self.node_id, MAC)
        self.transact(lambda db: rows.insert(db, tables.port, port))

    def _create(self, kind: str, **attributes: Any) -> Any:
        reply = self.admin("POST", f"/{kind}s", {kind: attributes}, prefix="/network/v2.0")
        assert reply.status == 201, reply
        return reply.body[kind]

    def read(self, query: Callable[[Connection], Awaitable[Any]]) -> Any:
        """Run a query outside a write transaction, so that no crash can occur."""

        async def run() -> Any:
            async with self.database.read() as db:
                return await query(db)

        return self.run(run())

    def table(self, table: sa.Table) -> Any:
        """Return all rows of a table."""
        return self.read(lambda db: rows.fetch_all(db, sa.select(table)))

    @property
    def node(self) -> NodeRow:
        """The node's current row."""
        node: NodeRow = self.read(lambda db: records.get_node(db, self.node_id))
        return node

    def change(self, action: Callable[[Connection, NodeRow], Awaitable[Any]]) -> Any:
        """Run an action on the node. A crash after its commit loses only the response."""

        async def run() -> Any:
            async with self.database.write() as db:
                return await action(db, await records.get_node(db, self.node_id))

        with contextlib.suppress(Killed):
            return self.run(run())
        return None

    def update(self, **changes: Any) -> None:
        """Set columns of the node."""
        columns: Any = changes
        self.change(lambda db, node: operations.update_node(self.metal, db, node, columns))

    def start(self, verb: str, **options: Any) -> None:
        """Apply a provisioning verb."""
        self.change(
            lambda db, node: operations.provision(
                self.metal, db, self.caller, node, verb, **options
            )
        )

    def perform(self, verb: str, **options: Any) -> NodeRow:
        """Apply a provisioning verb, and return the node when it has come to rest."""
        self.start(verb, **options)
        return self.settle()

    def settle(self, until: str = "") -> NodeRow:
        """Run the machine until the node rests or is in a state. Restart after a crash."""
        for second in range(1000):
            with contextlib.suppress(Killed):
                self.wait(1 if second < 60 else 10)
                self._step_ramdisk()
            if 0 < self.steps.die_at <= self.steps.count:
                self.steps.die_at = -1
                self.restart()
            node = self.node
            is_busy = node["provision_state"] in states.TRANSIENT or node["target_power_state"]
            if node["provision_state"] == until or not is_busy:
                return node
        raise AssertionError(f"the node has not come to rest: {self.node}")

    def _step_ramdisk(self) -> None:
        machine, service = self.machine, self.metal
        if machine.running != "pxe" or machine.is_silent:
            return
        machine.token = machine.token or ramdisk.boot_token(service, self.node)
        if machine.token is None or machine.token != ramdisk.boot_token(service, self.node):
            return
        if machine.task is None:
            task = self.change(
                lambda db, node: ramdisk.poll(service, db, node, machine.inventory())
            )
            machine.task = None if task == protocol.WAIT else task
            return
        result = protocol.Result(machine.task.split()[0], machine.task_error)
        machine.finished_tasks.append(machine.task.strip())
        self.change(lambda db, node: ramdisk.report(service, db, node, result))


@contextlib.contextmanager
def conductor_harness(directory: Path) -> Iterator[ConductorHarness]:
    """Yield a harness in which the `redfish` driver controls the model machine."""
    machine = ModelMachine()
    driver = DRIVERS["redfish"]._replace(controller=_controller_class(machine))
    with (
        mock.patch.dict(DRIVERS, redfish=driver),
        mock.patch("networkd.machine_api.agent_scheduler.host_ranks", return_value={"node1": 0}),
        contextlib.closing(ConductorHarness(directory, machine)) as cloud,
    ):
        yield cloud
