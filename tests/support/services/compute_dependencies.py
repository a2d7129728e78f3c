"""Real Networking, Block Storage and Image services for compute tests.

They share the compute database and use in-memory volumes. Tests create resources through their APIs
and inspect state through their tables.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

import sqlalchemy as sa

import blockd.app
import blockd.migrations
import blockd.rules
import blockd.service
import blockd.worker
import networkd.app
import networkd.migrations
import networkd.rules
import networkd.service
from blockd.contract import ExportInfo, Limits
from blockd.db import attachments, snapshots, volumes
from blockd.tables.volume import VolumeRow
from blockd.volume_api import Volume, VolumeAPI, VolumeRequest
from core.api.app import Authenticate
from core.api.context import RequestContext
from core.auth.policy import Policy
from core.auth.service_token import SERVICE, on_behalf
from core.json_types import JsonObject
from core.sql import rows
from core.sql.callbacks import Callbacks
from core.sql.database import Connection
from core.sql.schema_upgrade import migrate
from core.sql.table import Partial
from imaged.app import API as IMAGE_API
from imaged.app import Components
from imaged.db import images
from imaged.image_api import Image, ImageAPI
from imaged.tables.image import ImageRow
from networkd.db import ports
from networkd.port_api import Binding, Port, PortAPI
from networkd.tables import network as network_tables
from tests.support.services.block_harness import (
    MemoryChunks,
    MemoryExports,
    MemoryNodes,
    any_owner_is_active,
)
from tests.support.services.image_service import open_image_service, skip_hashing
from volume.memory import MemoryVolumes

if TYPE_CHECKING:
    from tests.support.services.compute_harness import ComputeHarness

IMAGE = "11111111-0000-4000-8000-000000000001"
NETWORK = "22222222-0000-4000-8000-000000000001"
DEMO, DEMO_USER = "d" * 32, "m" * 31 + "d"
ADDRESS = "http://cloud.test:5000"


class ComputeDependency:
    """Base class for one service, with its internal API (`api`) and transaction helpers."""

    def __init__(self, harness: ComputeHarness, policy: Policy) -> None:
        self.harness = harness
        self.own = RequestContext(policy, SERVICE)
        self.demo = RequestContext(policy, on_behalf(DEMO, DEMO_USER))

    def transact(self, act: Callable[[Connection], Awaitable[Any]]) -> Any:
        """Run a function in one write transaction."""

        async def run() -> Any:
            async with self.harness.database.write() as db:
                return await act(db)

        return self.harness.run(run())

    def rows(self, table: sa.Table) -> list[JsonObject]:
        """Return all rows of a table."""
        table_rows: list[JsonObject] = self.transact(
            lambda db: rows.fetch_all(db, sa.select(table))
        )
        return table_rows


class Networks(ComputeDependency):
    """The Networking service with one shared network, `NETWORK`."""

    def __init__(
        self, harness: ComputeHarness, authenticate: Authenticate, callbacks: Callbacks
    ) -> None:
        policy = Policy(networkd.rules.RULES, harness.directory / "policy" / "network.yaml")
        super().__init__(harness, policy)
        self.service = networkd.service.Service(
            harness.env, harness.database, policy, node="node1", callbacks=callbacks
        )
        harness.run(migrate(harness.database, networkd.migrations.SCHEMA))
        self.api = PortAPI(self.service)
        self.app = networkd.app.API.create_app(self.service, authenticate, ADDRESS)

    def begin(self) -> None:
        """Create the network and subnet that test servers use."""
        body = {"network": {"name": "private", "shared": True}}
        network = self.harness.admin("POST", "/networks", body, prefix="/network/v2.0").body[
            "network"
        ]
        table = network_tables.network
        self.transact(
            lambda db: rows.update_where(db, table, {"id": NETWORK}, table.c.id == network["id"])
        )
        subnet = {"network_id": NETWORK, "ip_version": 4, "cidr": "10.0.0.0/24"}
        subnet |= {"enable_dhcp": False, "name": "s1"}
        reply = self.harness.admin("POST", "/subnets", {"subnet": subnet}, prefix="/network/v2.0")
        assert reply.status == 201, reply

    @property
    def ports(self) -> dict[str, Port]:
        """All ports by ID."""

        async def load(db: Connection) -> dict[str, Port]:
            port_rows = await rows.fetch_all(db, sa.select(ports.TABLE))
            return {row["id"]: await self.api.port(db, self.own, row["id"]) for row in port_rows}

        by_id: dict[str, Port] = self.transact(load)
        return by_id

    def add(
        self, project_id: str = DEMO, device_id: str = "", device_owner: str = "", **more: Any
    ) -> Port:
        """Create a port as a user would, outside any server request."""
        binding = Binding(device_id, device_owner, "")
        port: Port = self.transact(
            lambda db: self.api.create_port(
                db, self.own, NETWORK, binding, project_id=project_id, **more
            )
        )
        return port

    def fill(self) -> None:
        """Empty the allocation pools, so that no address is available."""
        table = network_tables.subnet
        self.transact(lambda db: rows.update_where(db, table, {"allocation_pools": []}, sa.true()))


class CountedExports(MemoryExports):
    """Fake block daemons whose calls are steps at which the process can be crashed."""

    step: Callable[[str], None]

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        self.step("export.open")
        export_info = await super().open(
            volume_id, attachment_id, read_only=read_only, limits=limits, after=after
        )
        self.step("export.opened")
        return export_info

    async def close(self, attachment_id: str) -> None:
        self.step("export.close")
        await super().close(attachment_id)


class Images(ComputeDependency):
    """The image service with one tiny image, `IMAGE`."""

    def __init__(
        self, harness: ComputeHarness, authenticate: Authenticate, callbacks: Callbacks
    ) -> None:
        self.volumes = MemoryVolumes(harness.env.wall_us)
        policy_file = harness.directory / "policy" / "image.yaml"
        self.library = harness.run(
            open_image_service(
                harness.env,
                harness.database,
                self.volumes,
                data=harness.directory,
                policy_file=policy_file,
                node="node1",
                callbacks=callbacks,
            )
        )
        super().__init__(harness, self.library.policy)
        self.api = ImageAPI(self.library)
        image_service = Components(self.library)
        self.app, self.worker = (
            IMAGE_API.create_app(image_service, authenticate, ADDRESS),
            image_service.worker,
        )
        skip_hashing(self.worker)

    def add(self, image_id: str, **attributes: Any) -> None:
        """Create an active public image, optionally with another project as `owner`."""
        owner = attributes.pop("owner", None)
        properties = attributes.pop("properties", {})
        body = {"id": image_id, "disk_format": "raw", "container_format": "bare"}
        body |= {"visibility": "public", **properties, **attributes}
        created = self.harness.admin("POST", "/images", body, prefix="/image/v2")
        assert created.status == 201, created
        put = self.harness.call(
            "PUT",
            f"/images/{image_id}/file",
            raw=b"\1" * 4096,
            who="admin",
            prefix="/image/v2",
            content_type="application/octet-stream",
        )
        assert put.status == 204, put
        if owner is not None:
            self.change(image_id, owner=owner)

    def change(self, image_id: str, **columns: Any) -> None:
        """Update an image's columns directly, as an administrator could."""
        self.transact(
            lambda db: rows.update(db, images.TABLE, image_id, cast("Partial[ImageRow]", columns))
        )

    @property
    def all_images(self) -> dict[str, Image]:
        """All undeleted images by ID."""

        async def load(db: Connection) -> dict[str, Image]:
            alive = await rows.fetch_all(
                db, sa.select(images.TABLE).order_by(images.TABLE.c.created_us)
            )
            return {
                row["id"]: await self.api.image(db, self.own, row["id"])
                for row in alive
                if row["status"] != "deleted"
            }

        by_id: dict[str, Image] = self.transact(load)
        return by_id


class Volumes(ComputeDependency):
    """The Block Storage service with in-memory volumes."""

    def __init__(
        self,
        harness: ComputeHarness,
        image_service: Images,
        authenticate: Authenticate,
        callbacks: Callbacks,
    ) -> None:
        policy = Policy(blockd.rules.RULES, harness.directory / "policy" / "block.yaml")
        super().__init__(harness, policy)
        self.engine = image_service.volumes
        exports = CountedExports(self.engine)
        exports.step = harness.steps.step
        self.service = blockd.service.Service(
            harness.env,
            harness.database,
            policy,
            "node1",
            self.engine,
            MemoryNodes(exports),
            image_service.api,
            MemoryChunks(),
            any_owner_is_active,
            callbacks=callbacks,
        )
        harness.run(migrate(harness.database, blockd.migrations.SCHEMA))
        harness.run(blockd.app.prepare(self.service))
        self.api = VolumeAPI(self.service)
        self.app = blockd.app.API.create_app(self.service, authenticate, ADDRESS)
        self.worker = blockd.worker.create_worker(self.service)

    @property
    def all_volumes(self) -> dict[str, Volume]:
        """All volumes by ID."""

        async def load(db: Connection) -> dict[str, Volume]:
            volume_rows = await rows.fetch_all(db, sa.select(volumes.TABLE))
            return {
                row["id"]: await self.api.volume(db, self.own, row["id"]) for row in volume_rows
            }

        by_id: dict[str, Volume] = self.transact(load)
        return by_id

    @property
    def attachments(self) -> dict[str, tuple[str, str, str]]:
        """The (volume ID, server ID, status) of each attachment, by ID."""
        attachment_rows = self.rows(attachments.TABLE)
        return {
            row["id"]: (row["volume_id"], row["instance_id"], row["status"])
            for row in attachment_rows
        }

    @property
    def snapshots(self) -> dict[str, tuple[str, str]]:
        """The (volume ID, name) of each snapshot, by ID."""
        return {row["id"]: (row["volume_id"], row["name"]) for row in self.rows(snapshots.TABLE)}

    def add(self, size_gb: int = 1, name: str = "", **columns: Any) -> Volume:
        """Create an available volume in the demo project; `columns` override defaults."""
        request = VolumeRequest(name, size_gb)
        volume: Volume = self.transact(lambda db: self.api.create(db, self.demo, request))
        self.harness.run(self.worker.run_until_idle())
        if columns:
            self.change(volume.id, **columns)
        return self.all_volumes[volume.id]

    def lift_quotas(self) -> None:
        """Remove the demo project's snapshot, volume and gigabyte limits."""
        body = {"quota_set": {"snapshots": -1, "gigabytes": -1, "volumes": -1}}
        reply = self.harness.admin("PUT", f"/os-quota-sets/{DEMO}", body, prefix="/volume/v3")
        assert reply.status == 200, reply

    def change(self, volume_id: str, **columns: Any) -> None:
        """Update a volume's columns directly, as an administrator could."""
        if "image_properties" in columns:
            columns["image_metadata"] = columns.pop("image_properties")
        self.transact(
            lambda db: rows.update(
                db, volumes.TABLE, volume_id, cast("Partial[VolumeRow]", columns)
            )
        )
