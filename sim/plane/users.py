"""Simulated users and their operations.

A few users share a few resources, so that their operations conflict often.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from core.errors import Unavailable
from core.http.client import Client
from sim.plane.ledger import Ledger

MICROVERSIONS = {"compute": "compute 2.90", "volume": "volume 3.68"}
OCTETS = {"Content-Type": "application/octet-stream"}
PREFIXES = {
    "compute": "/compute/v2.1",
    "volume": "/volume/v3",
    "network": "/network/v2.0",
    "image": "/image/v2",
}
PATHS = {
    "server": ("compute", "/servers"),
    "volume": ("volume", "/volumes"),
    "snapshot": ("volume", "/snapshots"),
    "backup": ("volume", "/backups"),
    "image": ("image", "/images"),
    "port": ("network", "/ports"),
    "floatingip": ("network", "/floatingips"),
}
# Per-project resource limits. Other kinds default to 3.
RESOURCE_LIMITS = {"server": 3, "volume": 4, "port": 3, "floatingip": 2}
PAUSES_S = (0.0, 0.0, 0.05, 0.5, 2.0, 6.0)


class RunLog(Protocol):
    """Event log of a run, with the invariant violations found so far."""

    violations: list[str]

    def note(self, *parts: object) -> None:
        """Record an event."""

    def log_detail(self, line: str) -> None:
        """Add a detail line to the full log."""


class CloudUnderTest(Protocol):
    """Cloud as seen by the test users, either simulated or with real processes."""

    @property
    def world(self) -> RunLog:
        """Event log of the run."""

    def pick_endpoint(self, rng: random.Random) -> str:
        """Return the base URL of one of the API endpoints."""

    def token(self, project: str) -> str:
        """Return a token for a member of a project."""

    def write_disks(self, rng: random.Random) -> AsyncIterator[tuple[str, bytes]]:
        """Make every guest write to each of its disks, and yield (volume ID, data)."""


class Observer(Protocol):
    """Checker that compares API responses with the cloud's actual state."""

    async def check_invariants(self) -> list[str]:
        """Return the violations of the invariants that must always hold."""

    def record_deleted(self, name: str) -> None:
        """Record that the deletion of a resource was acknowledged."""


class InitialState(NamedTuple):
    """IDs of the image and networks that exist before the users start."""

    image: str = ""
    network: str = ""
    external_network: str = ""


class Caller:
    """API client for one project, which checks invariants right after changes."""

    def __init__(
        self,
        cloud: CloudUnderTest,
        ledger: Ledger,
        checker: Observer,
        project: str,
        rng: random.Random,
    ) -> None:
        self.cloud, self.ledger, self.checker = cloud, ledger, checker
        self.project, self.rng = project, rng

    async def request(
        self,
        service: str,
        method: str,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> tuple[int, Any]:
        """Send a request and return its status and JSON, or (0, None) without a response."""
        cloud = self.cloud
        endpoint = cloud.pick_endpoint(self.rng)
        request_headers = {"X-Auth-Token": cloud.token(self.project), **(headers or {})}
        if service in MICROVERSIONS:
            request_headers["OpenStack-API-Version"] = MICROVERSIONS[service]
        try:
            client = Client(endpoint + PREFIXES[service])
            reply = await client.call(method, path, body, headers=request_headers)
            status, response_body = reply.status, reply.json()
        except Unavailable:
            status, response_body = 0, None
        self.ledger.status_counts[status] += 1
        cloud.world.note(method, service + path, status)
        if status >= 400:
            cloud.world.log_detail(f"  {response_body}")
        if status == 500:
            self.record_violation(f"answer 500: to {method} {service}{path}")
        return status, response_body

    def headers_for(self, project: str) -> dict[str, str]:
        """Return the headers that authenticate a request as another project."""
        return {"X-Auth-Token": self.cloud.token(project)}

    def record_violation(self, message: str) -> None:
        """Record a violation, ignoring duplicates."""
        violations = self.cloud.world.violations
        if message not in violations:
            self.cloud.world.note("VIOLATION", message)
            violations.append(message)

    async def check_invariants(self) -> None:
        """Check the invariants that must always hold and record any violations."""
        for violation in await self.checker.check_invariants():
            self.record_violation(violation)

    async def create(self, kind: str, body: dict[str, Any]) -> str | None:
        """Create a resource and return its ID, or None if the request did not succeed."""
        service, path = PATHS[kind]
        request_body = body if service == "image" else {kind: body}
        status, response = await self.request(service, "POST", path, request_body)
        if not 200 <= status < 300:
            return None
        name = str((response if service == "image" else response[kind])["id"])
        self.ledger.created[kind][name] = self.project
        await self.check_invariants()
        return name

    async def remove(self, kind: str, name: str) -> int:
        """Request the deletion of a resource and return the HTTP status."""
        service, path = PATHS[kind]
        self.ledger.deleting[name] += 1
        status, _ = await self.request(service, "DELETE", f"{path}/{name}")
        if 200 <= status < 300:
            self.ledger.deleted.add(name)
            self.checker.record_deleted(name)
            await self.check_invariants()
        elif 400 <= status < 500:
            self.ledger.deleting[name] -= 1
        return status


class User(Caller):
    """User that repeatedly performs random operations."""

    initial = InitialState()

    async def run(self, steps: int) -> None:
        """Perform `steps` random operations, sometimes several concurrently as tools do."""
        operations, weights = zip(*OPERATIONS, strict=True)
        for _ in range(steps):
            operation = self.rng.choices(operations, weights)[0]
            times = self.rng.randint(2, 3) if self.rng.random() < 0.2 else 1
            await asyncio.gather(*(operation(self) for _ in range(times)))
            await self.check_invariants()
            await asyncio.sleep(self.rng.choice(PAUSES_S) * self.rng.random())

    def pick(self, kind: str) -> str | None:
        """Return a random resource ID of this kind in the project, or None."""
        resource_ids = self.ledger.active_resources(kind, self.project)
        return self.rng.choice(resource_ids) if resource_ids else None

    async def create_or_evict(self, kind: str, body: dict[str, Any]) -> str | None:
        """Create a resource and return its ID, or None if none was created.

        If the project has reached the workload's limit for `kind`, delete a random resource of that
        kind instead.
        """
        resource_ids = self.ledger.active_resources(kind, self.project)
        if len(resource_ids) < RESOURCE_LIMITS.get(kind, 3):
            return await self.create(kind, body)
        await self.remove(kind, self.rng.choice(resource_ids))
        return None

    async def post_action(
        self, service: str, path: str, action: str, **values: Any
    ) -> tuple[int, Any]:
        """POST an action to a resource's `/action` endpoint."""
        return await self.request(service, "POST", f"{path}/action", {action: values or None})

    # -- Volumes ----------------------------------------------------------------------------------

    async def create_volume(self) -> None:
        """Create a volume: empty, or from an image, a snapshot or another volume."""
        body: dict[str, Any] = {"size": 1}
        draw = self.rng.random()
        if draw < 0.2:
            body["imageRef"] = self.initial.image
        elif draw < 0.4 and (snapshot := self.pick("snapshot")):
            body["snapshot_id"] = snapshot
        elif draw < 0.5 and (source := self.pick("volume")):
            body["source_volid"] = source
        await self.create_or_evict("volume", body)

    async def create_snapshot(self) -> None:
        """Snapshot a volume, even if it is in use."""
        if volume := self.pick("volume"):
            await self.create_or_evict("snapshot", {"volume_id": volume, "force": True})

    async def backup_or_restore(self) -> None:
        """Create a backup, or restore one into a new volume."""
        if (backup := self.pick("backup")) and self.rng.random() < 0.4:
            path = f"/backups/{backup}/restore"
            status, response = await self.request("volume", "POST", path, {"restore": {}})
            if status == 202:
                self.ledger.created["volume"][response["restore"]["volume_id"]] = self.project
        elif volume := self.pick("volume"):
            await self.create_or_evict("backup", {"volume_id": volume, "force": True})

    async def transfer_volume(self) -> None:
        """Transfer a volume to the other project."""
        if volume := self.pick("volume"):
            offer = {"transfer": {"volume_id": volume}}
            status, response = await self.request("volume", "POST", "/volume-transfers", offer)
            if status != 202:
                return
            path = f"/volume-transfers/{response['transfer']['id']}"
            recipient = "other" if self.project == "demo" else "demo"
            with_key = {"accept": {"auth_key": response["transfer"]["auth_key"]}}
            status, _ = await self.request(
                "volume", "POST", f"{path}/accept", with_key, self.headers_for(recipient)
            )
            if status == 202:
                self.ledger.created["volume"][volume] = recipient
            elif self.rng.random() < 0.7:
                await self.request("volume", "DELETE", path)

    async def extend(self) -> None:
        """Grow a volume."""
        if volume := self.pick("volume"):
            size = self.rng.randint(2, 4)
            await self.post_action("volume", f"/volumes/{volume}", "os-extend", new_size=size)

    async def revert_or_reimage(self) -> None:
        """Revert or reimage a volume, which discards the data written to it."""
        volume, snapshot = self.pick("volume"), self.pick("snapshot")
        if not volume:
            return
        before = self.ledger.written.pop(volume, None)
        path = f"/volumes/{volume}"
        if snapshot and self.rng.random() < 0.4:
            status, _ = await self.post_action("volume", path, "revert", snapshot_id=snapshot)
        else:
            image = {"image_id": self.initial.image}
            status, _ = await self.post_action("volume", path, "os-reimage", **image)
        if 400 <= status < 500 and before is not None:
            self.ledger.written.setdefault(volume, before)

    async def image_of_volume(self) -> None:
        """Upload a volume as an image."""
        if volume := self.pick("volume"):
            image_options = {
                "image_name": "of-volume",
                "disk_format": "raw",
                "container_format": "bare",
            }
            path, action = f"/volumes/{volume}", "os-volume_upload_image"
            status, response = await self.post_action("volume", path, action, **image_options)
            if status == 202:
                self.record_provisional_image(response[action]["image_id"])

    def record_provisional_image(self, image: str) -> None:
        """Record an accepted image, which the service may delete if its creation fails."""
        self.ledger.created["image"][image] = self.project
        self.ledger.provisional_images.add(image)

    async def upload_image(self) -> None:
        """Create an image and upload its data."""
        body = {"name": "uploaded", "disk_format": "raw", "container_format": "bare"}
        if name := await self.create_or_evict("image", body):
            await self.request("image", "PUT", f"/images/{name}/file", b"x" * 9000, OCTETS)

    # -- Ports and floating IPs -------------------------------------------------------------------

    async def create_port(self) -> None:
        """Create a port for a future server."""
        await self.create_or_evict("port", {"network_id": self.initial.network})

    async def change_floating_ip(self) -> None:
        """Allocate, associate or disassociate a floating IP."""
        address, port = self.pick("floatingip"), self.pick("port")
        if address and self.rng.random() < 0.6:
            body = {"floatingip": {"port_id": port if self.rng.random() < 0.7 else None}}
            await self.request("network", "PUT", f"/floatingips/{address}", body)
        else:
            await self.create_or_evict(
                "floatingip", {"floating_network_id": self.initial.external_network}
            )

    # -- Servers ----------------------------------------------------------------------------------

    async def create_server(self) -> None:
        """Create a server from an image or a volume, on a network or a port."""
        body: dict[str, Any] = {"name": "s", "flavorRef": "a"}
        port = self.pick("port") if self.rng.random() < 0.5 else None
        body["networks"] = [{"port": port} if port else {"uuid": self.initial.network}]
        volume, delete_on_termination = None, self.rng.random() < 0.5
        if self.rng.random() < 0.3 and (volume := self.pick("volume")):
            disk = {"boot_index": 0, "uuid": volume, "source_type": "volume"}
            disk |= {"destination_type": "volume", "delete_on_termination": delete_on_termination}
            body["block_device_mapping_v2"] = [disk]
        else:
            body["imageRef"] = self.initial.image
        name = await self.create_or_evict("server", body)
        if volume and delete_on_termination:
            self._mark_deleted_with(volume, name)

    def _mark_deleted_with(self, volume: str, server: str | None) -> None:
        """Record that `volume` may be deleted together with `server`.

        `server` is None if the client did not receive the server's ID. The volume may then be
        deleted at any time.
        """
        self.ledger.deleted_with.setdefault(volume, set()).add(server or "?")
        self.ledger.deleting["?"] = 1

    async def attach(self) -> None:
        """Attach a random volume to a random server."""
        server, volume, delete_on_termination = (
            self.pick("server"),
            self.pick("volume"),
            self.rng.random() < 0.4,
        )
        if server and volume:
            body = {"volumeId": volume, "delete_on_termination": delete_on_termination}
            path = f"/servers/{server}/os-volume_attachments"
            status, _ = await self.request("compute", "POST", path, {"volumeAttachment": body})
            if delete_on_termination and not 400 <= status < 500:
                self._mark_deleted_with(volume, server)

    async def detach(self) -> None:
        """Detach a random volume from a server."""
        await self._detach_one("os-volume_attachments", "volumeAttachments", "volumeId")

    async def attach_interface(self) -> None:
        """Attach an interface to a server, by port or by network."""
        if server := self.pick("server"):
            port = self.pick("port") if self.rng.random() < 0.6 else None
            body = {"port_id": port} if port else {"net_id": self.initial.network}
            path = f"/servers/{server}/os-interface"
            await self.request("compute", "POST", path, {"interfaceAttachment": body})

    async def detach_interface(self) -> None:
        """Detach a random interface from a server."""
        await self._detach_one("os-interface", "interfaceAttachments", "port_id")

    async def _detach_one(self, path: str, collection: str, key: str) -> None:
        if server := self.pick("server"):
            path = f"/servers/{server}/{path}"
            status, response = await self.request("compute", "GET", path)
            if status == 200 and response[collection]:
                name = self.rng.choice(response[collection])[key]
                await self.request("compute", "DELETE", f"{path}/{name}")

    async def random_server_action(self) -> None:
        """Request a server action, usually one that the server's state allows."""
        server = self.pick("server")
        if not server:
            return
        status, response = await self.request("compute", "GET", f"/servers/{server}")
        if status != 200:
            return
        state = response["server"]["OS-EXT-STS:vm_state"]
        if self.rng.random() < 0.1:
            state = self.rng.choice(list(SERVER_ACTIONS))
        action = self.rng.choice(SERVER_ACTIONS.get(state, ("reboot",)))
        values: dict[str, dict[str, Any]] = {
            "reboot": {"type": "HARD"},
            "resize": {"flavorRef": "b"},
            "rebuild": {"imageRef": self.initial.image},
        }
        await self.post_action("compute", f"/servers/{server}", action, **values.get(action, {}))

    async def migrate(self) -> None:
        """Live-migrate or cold-migrate a server as an administrator."""
        if server := self.pick("server"):
            live = {"os-migrateLive": {"host": None, "block_migration": "auto"}}
            action = live if self.rng.random() < 0.5 else {"migrate": None}
            path = f"/servers/{server}/action"
            await self.request("compute", "POST", path, action, self.headers_for("admin"))

    async def image_of_server(self) -> None:
        """Create an image of a server's root disk, or snapshots of its volumes."""
        if server := self.pick("server"):
            path, image_options = f"/servers/{server}", {"name": "of-server"}
            status, response = await self.post_action(
                "compute", path, "createImage", **image_options
            )
            if status == 202 and response:
                self.record_provisional_image(response["image_id"])

    async def write(self) -> None:
        """Make every guest write to each of its disks, and record the data."""
        async for volume, mark in self.cloud.write_disks(self.rng):
            self.ledger.written[volume] = mark

    async def delete_random(self) -> None:
        """Delete a random resource of a random kind."""
        kind = self.rng.choice(list(PATHS))
        if name := self.pick(kind):
            await self.remove(kind, name)


SERVER_ACTIONS = {
    "active": ("os-stop", "reboot", "shelve", "resize", "rebuild", "shelve", "resize"),
    "stopped": ("os-start", "shelve", "resize", "rebuild"),
    "shelved_offloaded": ("unshelve",),
    "resized": ("confirmResize", "revertResize"),
    "error": ("reboot", "rebuild"),
}
OPERATIONS: tuple[tuple[Callable[[User], Awaitable[None]], int], ...] = (
    (User.create_volume, 10),
    (User.create_snapshot, 6),
    (User.backup_or_restore, 2),
    (User.transfer_volume, 3),
    (User.extend, 2),
    (User.revert_or_reimage, 4),
    (User.image_of_volume, 3),
    (User.upload_image, 2),
    (User.create_port, 5),
    (User.change_floating_ip, 4),
    (User.create_server, 12),
    (User.attach, 12),
    (User.detach, 4),
    (User.attach_interface, 4),
    (User.detach_interface, 2),
    (User.random_server_action, 12),
    (User.migrate, 3),
    (User.image_of_server, 3),
    (User.write, 6),
    (User.delete_random, 8),
)
