"""`/check` of the API process, for the operator of its machine: GET looks, POST mends what an earlier look has found.

It is answered over the process's own socket alone, to who has the cluster's key. One look at a cloud in use finds things that are on their
way; what is still so at a second look some seconds later is a difference (`apid.check.compare.lasting`).
"""

from __future__ import annotations

import msgspec

from apid.check.compare import Difference, compare, lasting
from apid.check.gather import gather
from apid.check.repair import MENDERS, Services
from core import limits
from core.api.app import refusal
from core.api.fault import JSON, Fault
from core.errors import RingstackError
from core.http.server import Handler, Request, Response
from core.rpc.service_server import caller_of

PATH = "/check"


class CheckResult(msgspec.Struct, frozen=True):
    """What one look has found; `looked` counts the things that were compared."""

    differences: tuple[Difference, ...]
    notes: tuple[str, ...]
    looked: dict[str, int]


class RepairRequest(msgspec.Struct, frozen=True):
    """What to mend: all that is certain among these, and what is removed on request, by id."""

    differences: tuple[Difference, ...]
    remove: tuple[str, ...] = ()


class RepairResult(msgspec.Struct, frozen=True):
    """What was done; `failed` has what could not be, and why."""

    mended: tuple[Difference, ...]
    failed: tuple[str, ...]


KINDS = {
    "servers": "compute_server",
    "volumes": "block_volume",
    "images": "image_image",
    "ports": "network_port",
    "hosts": "compute_host",
}


class Checker:
    """Of one control plane."""

    def __init__(self, services: Services) -> None:
        self._services = services

    async def look(self) -> CheckResult:
        """Compare everything once. Raises Unavailable when the ring does not answer."""
        block = self._services.block
        gathered = await gather(block)
        found = await block.env.offload(lambda: compare(gathered.facts))
        looked = {kind: len(list(gathered.facts[table])) for kind, table in KINDS.items()}
        looked["servers"] = sum(
            not deleted_us for *_, deleted_us in gathered.facts[KINDS["servers"]]
        )
        return CheckResult(tuple(found), tuple(gathered.notes), looked)

    async def mend(self, wanted: RepairRequest) -> RepairResult:
        """Put right what is still so."""
        mended: list[Difference] = []
        failed: list[str] = []
        for one in lasting(wanted.differences, (await self.look()).differences):
            if not one.mend or (one.asked and one.about["id"] not in wanted.remove):
                continue
            try:
                await MENDERS[one.code](self._services, one.about)
            except RingstackError as error:
                failed.append(f"{one.text}: {error.message}")
            else:
                mended.append(one)
        return RepairResult(tuple(mended), tuple(failed))

    def before(self, others: Handler) -> Handler:
        """Answers `/check`, and has everything else answered by others."""

        async def handle(request: Request) -> Response:
            if request.path != PATH:
                return await others(request)
            caller = caller_of(request)
            if caller is None or caller.node:
                return refusal(Fault(403, "Ask on the machine that has the control plane."))
            try:
                return Response(200, [JSON], msgspec.json.encode(await self._answer(request)))
            except msgspec.MsgspecError as error:
                return refusal(Fault(400, f"The request cannot be read: {error}"))
            except RingstackError as error:
                return refusal(Fault(503, error.message))

        return handle

    async def _answer(self, request: Request) -> msgspec.Struct:
        if request.method == "GET":
            return await self.look()
        raw = await request.body.read_all(limits.FRAME_BYTES_MAX)
        return await self.mend(msgspec.json.decode(raw, type=RepairRequest))
