"""The `/v1/ring` endpoints, which report ring status and manage ring changes.

A change can be staged, planned, applied, throttled and rolled back.
"""

from __future__ import annotations

from typing import Annotated, NotRequired, Required, TypedDict

import msgspec

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.validation import between, closed, length, wrapped
from core.json_types import JsonObject
from ring.goal import Goal, Throttle
from ringstack.apid.operate import ring_change, rules
from ringstack.apid.operate.cluster_state import ClusterState, RebalanceProgress
from ringstack.apid.operate.replication import quorum_status
from ringstack.apid.operate.ring_change import NewDevice, RingPlan
from ringstack.apid.operate.ring_report import SLICES_MAX, placement_map, report
from ringstack.apid.operate.service import RingSnapshot, Service

RATE_BYTES_S_MAX = 1 << 40

Weight = Annotated[float, msgspec.Meta(ge=0, lt=1e9)]  # A share of the data; 0 drains the device.


@closed
class _Device(TypedDict, total=False):
    path: Required[Annotated[str, length(1, 1024)]]
    node: Annotated[str, length(1, 64)]
    name: Annotated[str, length(1, 64)]
    region: Annotated[int, between(0, 65535)]
    zone: Annotated[int, between(0, 65535)]
    weight: Weight


ADD_BODY = wrapped("device", _Device)


@closed
class _DeviceWeight(TypedDict):
    weight: Weight


WEIGHT_BODY = wrapped("device", _DeviceWeight)


@closed
class _ReplaceBody(TypedDict):
    accept_loss: NotRequired[bool]


@closed
class _ApplyBody(TypedDict):
    staged: NotRequired[list[str]]


@closed
class _Throttle(TypedDict, total=False):
    paused: bool
    rate_bytes_s: Annotated[int, between(0, RATE_BYTES_S_MAX)]


THROTTLE_BODY = wrapped("throttle", _Throttle)


class RingApi:
    """Ring operations of the operator API."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def routes(self) -> list[Route]:
        base, device = "/v1/ring", "/v1/ring/devices/{device}"
        stage, apply = rules.STAGE, rules.APPLY
        return [
            Route("GET", base, rules.READ, self.show),
            Route("POST", f"{base}/devices", stage, self.add, 201, ADD_BODY),
            Route("PATCH", device, stage, self.set_weight, 204, WEIGHT_BODY),
            Route("DELETE", device, stage, self.remove, 204),
            Route("POST", f"{device}/replace", stage, self.replace, 201, _ReplaceBody),
            Route("GET", f"{base}/plan", rules.READ, self.plan),
            Route("DELETE", f"{base}/plan", stage, self.discard_staged, 204),
            Route("POST", f"{base}/apply", apply, self.apply, 202, _ApplyBody),
            Route("POST", f"{base}/abort", apply, self.abort, 202),
            Route("PUT", f"{base}/throttle", apply, self.throttle, 200, THROTTLE_BODY),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return the zones, nodes, devices, missing copies and data movement.

        With `slices=N`, also return the placement of copies.
        """
        call.allow()
        return {"ring": await self.report(call)}

    async def report(self, call: ApiRequest) -> JsonObject:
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

    async def add(self, call: ApiRequest) -> JsonObject:
        """Stage a new device.

        The machine's owner must first create its directory, which must be empty.
        """
        call.allow()
        installation = self._service.installation
        fields: _Device = {"node": installation.config().node, **call.body_as(_Device)}
        device = await self._service.change_ring(
            lambda: ring_change.add_device(installation, NewDevice(**fields))
        )
        return {"device": {"id": device.id, "name": device.name, "node": device.node}}

    async def set_weight(self, call: ApiRequest) -> None:
        """Stage a new weight for a device."""
        call.allow()
        device = call.variables["device"]
        new = float(call.body_as(_DeviceWeight)["weight"])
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

    async def replace(self, call: ApiRequest) -> JsonObject:
        """Stage an empty device as the replacement for a lost one."""
        call.allow()
        quorum = await quorum_status(self._service.cluster)
        device = call.variables["device"]
        accept_loss = call.body_as(_ReplaceBody).get("accept_loss", False)
        number = await self._service.change_ring(
            lambda: ring_change.replace_device(
                self._service.installation, device, quorum, accept_loss=accept_loss
            )
        )
        return {"device": {"id": number}}

    async def plan(self, call: ApiRequest) -> JsonObject:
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

    async def apply(self, call: ApiRequest) -> JsonObject:
        """Apply the staged ring changes.

        The request body may include `staged`, the list of changes from a plan that the operator
        reviewed. The request is then rejected if the currently staged changes differ from that
        list.
        """
        call.allow()
        live: ClusterState = (await self._service.ring.get()).live
        installation, now_us = self._service.installation, self._service.env.wall_us()
        staged = call.body_as(_ApplyBody).get("staged")
        planned: RingPlan = await self._service.change_ring(
            lambda: ring_change.apply(installation, live, now_us, staged)
        )
        return {"plan": planned.to_json() | {"moving": planned.moving}}

    async def abort(self, call: ApiRequest) -> None:
        """Roll back the ring change in progress."""
        call.allow()
        now_us = self._service.env.wall_us()
        await self._service.change_ring(
            lambda: ring_change.abort_change(self._service.installation, now_us)
        )

    async def throttle(self, call: ApiRequest) -> JsonObject:
        """Change the rate limit of data movement, or pause it."""
        call.allow()
        settings = call.body_as(_Throttle)
        updated = await self._service.change_ring(
            lambda: ring_change.set_throttle(self._service.installation, **settings)
        )
        return {"throttle": {"paused": updated.paused, "rate_bytes_s": updated.rate_bytes_s}}


def render_change(
    goal: Goal | None, progress: RebalanceProgress | None, throttle: Throttle
) -> JsonObject | None:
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
        "percent_moved": progress.percent_moved(goal),
        "copies_metadata": progress.joint,
        "rate_bytes_s": round(progress.rate_bytes_s),
        "left_s": None if progress.left_s is None else round(progress.left_s),
        "paused": throttle.paused,
        "limit_bytes_s": throttle.rate_bytes_s,
    }
