"""Wait conditions: a stack goes on when its guests have said that they are done.

A handle has an address with a secret in it, at which anybody who knows it says so. It is at the metadata address, which guests always have; hosts
pass it on (`networkd.agent.metadata`).
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.rows import Row
from stackd.db import stacks
from stackd.resources.base import IN_PLACE, REPLACE, Property, ResourceContext, ResourceType

AT = "http://169.254.169.254/signal"
PREFIX = "rsw1."  # by which logs know what they must not hold (core/observability/redaction.py)
SECRET_BYTES = 24
SUCCESS, FAILURE = "SUCCESS", "FAILURE"
TRANSPORTS = (
    "TOKEN_SIGNAL",
    "CFN_SIGNAL",
    "TEMP_URL_SIGNAL",
    "HEAT_SIGNAL",
    "NO_SIGNAL",
)  # all are ours
SIGNALS_MAX = 1000
DATA_CHARS_MAX = 64 * 1024


def secret(task: ResourceContext) -> str:
    """A new one, for the address of a resource."""
    made = base64.urlsafe_b64encode(task.service.env.random_bytes(SECRET_BYTES))
    return PREFIX + made.decode()


def url(task: ResourceContext) -> str:
    """The address of a resource that has a secret."""
    return f"{AT}/{task.row['id']}/{task.data['secret']}"


class Handle(ResourceType):
    """OS::Heat::WaitConditionHandle."""

    properties: ClassVar = {
        "signal_transport": Property(
            default=TRANSPORTS[0], allowed=TRANSPORTS, unbuilt=("ZAQAR_SIGNAL",), change=REPLACE
        )
    }
    attributes: ClassVar = {
        "endpoint": "where to say that something is done",
        "token": "empty: the address has all that is needed",
        "curl_cli": "a command that does so, up to the data",
        "signal": "the address once more, as `alarm_url`",
    }

    async def create(self, task: ResourceContext) -> str:
        """With a secret."""
        task.data |= {"secret": secret(task), "signals": {}}
        return str(task.row["id"])

    async def adopt(self, task: ResourceContext) -> str:
        """A new one: addresses are a resource's own."""
        return await self.create(task)

    def url(self, task: ResourceContext) -> str:
        """Where it hears."""
        return url(task)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The address, and how to use it."""
        headers = "-H 'Content-Type: application/json' -H 'Accept: application/json'"
        url = self.url(task)
        told = {"endpoint": url, "token": "", "curl_cli": f"curl -i -X POST {headers} {url}"}
        return {**told, "signal": {"alarm_url": url}}

    def heard(self, data: Row, payload: Mapping[str, Any]) -> tuple[Row, str]:
        """The type's data after a signal, and what is said of it. Raises Refused."""
        status = str(payload.get("status") or payload.get("Status") or SUCCESS).upper()
        if status not in {SUCCESS, FAILURE}:
            raise Refused(
                "BadSignal", f'the status is "{status[:40]}", neither SUCCESS nor FAILURE'
            )
        held: Row = data.get("signals") or {}
        name = str(payload.get("id") or payload.get("UniqueId") or len(held) + 1)[:255]
        told = payload.get("data", payload.get("Data"))
        reason = str(payload.get("reason") or payload.get("Reason") or f"Signal {name} received")[
            :1000
        ]
        size = len(msgspec.json.encode(told)) + len(msgspec.json.encode(held)) // 16
        if size > DATA_CHARS_MAX or (name not in held and len(held) >= SIGNALS_MAX):
            raise Refused("BadSignal", "the signal is too large, or there are too many")
        signals = {**held, name: {"status": status, "reason": reason, "data": told}}
        return {**data, "signals": signals}, f"Signal: status:{status} reason:{reason}"


class CfnHandle(Handle):
    """AWS::CloudFormation::WaitConditionHandle: its reference is the address."""

    properties: ClassVar = {}

    def reference(self, row: Row) -> Any:
        """Where it hears."""
        return row["attributes"].get("endpoint")


class UpdateHandle(CfnHandle):
    """OS::Heat::UpdateWaitConditionHandle: with each update of its stack another one, so that all guests say once more that they are done."""

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """Always."""
        del before, after
        return {"signals": REPLACE}


class SwiftHandle(Handle):
    """OS::Heat::SwiftSignalHandle: the same address, which is told by PUT."""

    properties: ClassVar = {}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """The address, and how to use it."""
        where = self.url(task)
        return {"endpoint": where, "token": "", "curl_cli": f"curl -i -X PUT '{where}'"}

    def reference(self, row: Row) -> Any:
        """The address, too."""
        return row["attributes"].get("endpoint")


class Condition(ResourceType):
    """OS::Heat::WaitCondition."""

    only_waits = True
    names: ClassVar[tuple[str, str, str]] = ("handle", "timeout", "count")
    properties: ClassVar = {
        "handle": Property(required=True, change=IN_PLACE),
        "timeout": Property("number", required=True, change=IN_PLACE),
        "count": Property("integer", default=1, change=IN_PLACE),
    }
    attributes: ClassVar = {"data": "what was said, as JSON, by the signals' ids"}

    async def _signals(self, task: ResourceContext) -> dict[str, Row]:
        handle = str(task.properties[self.names[0]])
        name = handle.split("/")[4] if "/" in handle else handle
        async with task.service.database.read() as db:
            row = await rows.by_id(db, stacks.RESOURCES, name)
            home = None if row is None else await rows.by_id(db, stacks.TABLE, row["stack_id"])
        if row is None or home is None or home["project_id"] != task.stack["project_id"]:
            raise NotFound("NotFound", f"there is no handle {name[:80]}")
        return dict(row["data"].get("signals") or {})

    async def is_ready(self, task: ResourceContext) -> bool:
        """When enough have said that they are done. Raises Refused when one has failed, or it took too long."""
        signals = await self._signals(task)
        _, timeout, count = (task.properties[name] for name in self.names)
        failed = [one["reason"] for one in signals.values() if one["status"] == FAILURE]
        if failed:
            raise Refused("WaitConditionFailure", f"WaitConditionFailure: {';'.join(failed)}")
        if len(signals) >= count:
            return True
        if task.service.now_us() > task.row["updated_us"] + float(timeout) * 1e6:
            text = f"WaitConditionTimeout: {len(signals)} of {count} received"
            raise Refused("WaitConditionTimeout", text)
        return False

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What was said."""
        told = {name: one["data"] for name, one in (await self._signals(task)).items()}
        text = msgspec.json.encode(told).decode()
        return {"data": text, "Data": text}


class SwiftSignal(Condition):
    """OS::Heat::SwiftSignal: a wait condition by another name."""


class CfnCondition(Condition):
    """AWS::CloudFormation::WaitCondition."""

    names: ClassVar[tuple[str, str, str]] = ("Handle", "Timeout", "Count")
    attributes: ClassVar = {**Condition.attributes, "Data": "the same"}
    properties: ClassVar = {
        "Handle": Property(required=True, change=IN_PLACE),
        "Timeout": Property("number", required=True, change=IN_PLACE),
        "Count": Property("integer", default=1, change=IN_PLACE),
    }


def knows(row: Row, secret: str) -> bool:
    """Whether somebody has the secret of a handle. Pure."""
    held = str(row["data"].get("secret") or "")
    return bool(held) and hmac.compare_digest(held.encode(), secret.encode())


KINDS: dict[str, ResourceType] = {
    "OS::Heat::WaitConditionHandle": Handle(),
    "OS::Heat::UpdateWaitConditionHandle": UpdateHandle(),
    "OS::Heat::WaitCondition": Condition(),
    "OS::Heat::SwiftSignalHandle": SwiftHandle(),
    "OS::Heat::SwiftSignal": SwiftSignal(),
    "AWS::CloudFormation::WaitConditionHandle": CfnHandle(),
    "AWS::CloudFormation::WaitCondition": CfnCondition(),
}
