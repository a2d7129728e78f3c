"""The `/v1/ring` endpoints, which report ring status and manage ring changes.

A change can be staged, planned, applied, throttled and rolled back.
"""

from __future__ import annotations

from typing import Any

from apid.operate import ring_change, rules
from apid.operate.cluster_state import ClusterState, RebalanceProgress
from apid.operate.replication import quorum_status
from apid.operate.ring_change import NewDevice, RingPlan
from apid.operate.ring_report import SLICES_MAX, placement_map, report
from apid.operate.service import RingSnapshot, Service
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.schema import Check, ObjectSchema, array, boolean, integer, invalid_field, text
from ring.goal import Goal, Throttle

RATE_BYTES_S_MAX = 1 << 40


def weight(value: Any, where: str) -> None:
    """Validate a device weight, which is its share of the data; 0 drains the device."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise invalid_field(where, value, "is not of type 'number'")
    if not 0 <= value < 1e9:
        raise invalid_field(where, value, "is not between 0 and 1e9")


def _single_key_schema(name: str, check: Check) -> Check:
    return ObjectSchema({name: check}, required=(name,), more=False)


ADD_SCHEMA = _single_key_schema(
    "device",
    ObjectSchema(
        {
            "path": text(1, 1024),
            "node": text(1, 64),
            "name": text(1, 64),
            "region": integer(0, 65535),
            "zone": integer(0, 65535),
            "weight": weight,
        },
        required=("path",),
        more=False,
    ),
)
WEIGHT_SCHEMA = _single_key_schema(
    "device", ObjectSchema({"weight": weight}, required=("weight",), more=False)
)
REPLACE_SCHEMA = ObjectSchema({"accept_loss": boolean}, more=False)
APPLY_SCHEMA = ObjectSchema({"staged": array(text())}, more=False)
THROTTLE_SCHEMA = _single_key_schema(
    "throttle",
    ObjectSchema({"paused": boolean, "rate_bytes_s": integer(0, RATE_BYTES_S_MAX)}, more=False),
)


class RingApi:
    """Ring operations of the operator API."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        base, device = "/v1/ring", "/v1/ring/devices/{device}"
        stage, apply = rules.STAGE, rules.APPLY
        return [
            Route("GET", base, rules.READ, self.show),
            Route("POST", f"{base}/devices", stage, self.add, 201, ADD_SCHEMA),
            Route("PATCH", device, stage, self.set_weight, 204, WEIGHT_SCHEMA),
            Route("DELETE", device, stage, self.remove, 204),
            Route("POST", f"{device}/replace", stage, self.replace, 201, REPLACE_SCHEMA),
            Route("GET", f"{base}/plan", rules.READ, self.plan),
            Route("DELETE", f"{base}/plan", stage, self.discard_staged, 204),
            Route("POST", f"{base}/apply", apply, self.apply, 202, APPLY_SCHEMA),
            Route("POST", f"{base}/abort", apply, self.abort, 202),
            Route("PUT", f"{base}/throttle", apply, self.throttle, 200, THROTTLE_SCHEMA),
        ]

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return the zones, nodes, devices, missing copies and data movement.

        With `slices=N`, also return the placement of copies.
        """
        call.allow()
        return {"ring": await self.report(call)}

    async def report(self, call: ApiRequest) -> dict[str, Any]:
        """Build the ring report that `show` returns."""
        snapshot: RingSnapshot = await self._service.ring.get()
        throttle = self._service.store.throttle()
        body = report(snapshot.live, snapshot.moving) | {
            "looked_us": snapshot.sampled_us,
            "change": render_change(snapshot.goal, snapshot.progress, throttle),
            "staged": snapshot.staged,
        }
        body["space"] |= await self._service.space.get()
        slices = call.query.get("slices")
        if slices:
            if not slices.isdecimal() or len(slices) > 9 or not 0 < int(slices) <= SLICES_MAX:
                raise bad_request(f"slices must be a number from 1 to {SLICES_MAX}")
            body["places"] = placement_map(snapshot.live, snapshot.moving, int(slices))
        return body

    async def add(self, call: ApiRequest) -> dict[str, Any]:
        """Stage a new device.

        The machine's owner must first create its directory, which must be empty.
        """
        call.allow()
        installation = self._service.installation
        fields = {"node": installation.config().node, **call.part("device")}
        device = await self._service.change_ring(
            lambda: ring_change.add_device(installation, NewDevice(**fields))
        )
        return {"device": {"id": device.id, "name": device.name, "node": device.node}}

    async def set_weight(self, call: ApiRequest) -> None:
        """Stage a new weight for a device."""
        call.allow()
        device, new = call.variables["device"], float(call.part("device")["weight"])
        await self._service.change_ring(
            lambda: ring_change.set_weight(self._service.installation, device, new)
        )

    async def remove(self, call: ApiRequest) -> None:
        """Stage the removal of a device."""
        call.allow()
        device = call.variables["device"]
        await self._service.change_ring(
            lambda: ring_change.remove_device(self._service.installation, device)
        )

    async def replace(self, call: ApiRequest) -> dict[str, Any]:
        """Stage an empty device as the replacement for a lost one."""
        call.allow()
        quorum = await quorum_status(self._service.cluster)
        device, accept_loss = call.variables["device"], bool(call.body.get("accept_loss"))
        number = await self._service.change_ring(
            lambda: ring_change.replace_device(
                self._service.installation, device, quorum, accept_loss=accept_loss
            )
        )
        return {"device": {"id": number}}

    async def plan(self, call: ApiRequest) -> dict[str, Any]:
        """Return the data movement that `apply` would cause, and the resulting device list."""
        call.allow()
        live = (await self._service.ring.get()).live
        planned = await self._service.run(
            lambda: ring_change.plan(self._service.installation, live)
        )
        desired_devices = [
            {
                "id": device.id,
                "name": device.name,
                "node": device.node,
                "path": device.path,
                "weight": device.weight,
            }
            for device in planned.draft.devices
        ]
        return {"plan": planned.to_json(), "wanted": desired_devices}

    async def discard_staged(self, call: ApiRequest) -> None:
        """Discard all staged changes."""
        call.allow()
        await self._service.change_ring(
            lambda: ring_change.discard_staged(self._service.installation)
        )

    async def apply(self, call: ApiRequest) -> dict[str, Any]:
        """Apply the staged ring changes.

        The request body may include `staged`, the list of changes from a plan that the operator
        reviewed. The request is then rejected if the currently staged changes differ from that
        list.
        """
        call.allow()
        live: ClusterState = (await self._service.ring.get()).live
        installation, now_us = self._service.installation, self._service.env.wall_us()
        planned: RingPlan = await self._service.change_ring(
            lambda: ring_change.apply(installation, live, now_us, call.body.get("staged"))
        )
        return {"plan": planned.to_json() | {"moving": planned.moving}}

    async def abort(self, call: ApiRequest) -> None:
        """Roll back the ring change in progress."""
        call.allow()
        now_us = self._service.env.wall_us()
        await self._service.change_ring(
            lambda: ring_change.abort_change(self._service.installation, now_us)
        )

    async def throttle(self, call: ApiRequest) -> dict[str, Any]:
        """Change the rate limit of data movement, or pause it."""
        call.allow()
        settings = call.part("throttle")
        updated = await self._service.change_ring(
            lambda: ring_change.set_throttle(self._service.installation, **settings)
        )
        return {"throttle": {"paused": updated.paused, "rate_bytes_s": updated.rate_bytes_s}}


def render_change(
    goal: Goal | None, progress: RebalanceProgress | None, throttle: Throttle
) -> dict[str, Any] | None:
    """Render the progress of a ring change, or return None if there is no change.

    A copy is one replica of a partition. Pure.
    """
    if progress is None:
        return None
    planned = goal.planned_parts if goal is not None else progress.left_parts
    return {
        "back": goal is not None and goal.back,
        "began_us": goal.began_us if goal is not None else None,
        "copies": max(planned, progress.left_parts),
        "copies_left": progress.left_parts,
        "left_bytes": progress.left_bytes,
        "rate_bytes_s": round(progress.rate_bytes_s),
        "left_s": None if progress.left_s is None else round(progress.left_s),
        "paused": throttle.paused,
        "limit_bytes_s": throttle.rate_bytes_s,
    }
