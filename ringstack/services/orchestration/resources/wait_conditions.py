"""Wait conditions, which pause a stack until its guests signal completion.

A handle has a URL that contains a secret, and any client that knows the URL can signal. The URL
uses the metadata address, which guests can always reach. Hosts forward the request
(`networkd.agent.metadata`).
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import zaqar_transport
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.zaqar_transport import ZAQAR_SIGNAL
from ringstack.services.orchestration.tables.resource import ResourceRow

SIGNAL_URL = "http://169.254.169.254/signal"
PREFIX = "rsw1."  # Lets log redaction recognise the secret (core/observability/redaction.py).
SECRET_PATTERN = r"rsw1\.[\w=-]+"  # noqa: S105
SECRET_BYTES = 24
SUCCESS, FAILURE = "SUCCESS", "FAILURE"
# All are accepted, and all use the signal URL.
TRANSPORTS = ("TOKEN_SIGNAL", "CFN_SIGNAL", "TEMP_URL_SIGNAL", "HEAT_SIGNAL", "NO_SIGNAL")
HANDLE = "OS::Heat::WaitConditionHandle"
SIGNALS_MAX = 1000
DATA_CHARS_MAX = 64 * 1024


def new_secret(context: ResourceContext) -> str:
    """Generate a secret for a resource's signal URL."""
    encoded = base64.urlsafe_b64encode(context.service.env.random_bytes(SECRET_BYTES))
    return PREFIX + encoded.decode()


def url(context: ResourceContext) -> str:
    """Return the signal URL of a resource that has a secret."""
    return f"{SIGNAL_URL}/{context.row['id']}/{context.data['secret']}"


def uses_zaqar(context: ResourceContext) -> bool:
    """Return True if a handle or deployment receives its signals through a Zaqar queue."""
    return context.properties.get("signal_transport") == ZAQAR_SIGNAL


class Handle(ResourceType):
    """OS::Heat::WaitConditionHandle."""

    properties: ClassVar = {
        "signal_transport": Property(
            default=TRANSPORTS[0],
            allowed=(*TRANSPORTS, ZAQAR_SIGNAL),
            change=REPLACE,
        )
    }
    attributes: ClassVar = {
        "endpoint": "the URL that receives signals",
        "token": "empty, because the URL includes the credentials",
        "curl_cli": "a curl command that sends a signal; append the data",
        "signal": "the signal URL as `alarm_url`, or the JSON text of the credentials for Zaqar",
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the handle with a new secret."""
        context.data |= {"secret": new_secret(context), "signals": {}}
        return str(context.row["id"])

    async def adopt(self, context: ResourceContext) -> str:
        """Create a new handle, because a signal URL is tied to one resource."""
        return await self.create(context)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create the queue and the user, if the handle uses `ZAQAR_SIGNAL`."""
        if uses_zaqar(context):
            await zaqar_transport.open_transport(context)
        return True

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the queue and the user, if the handle uses `ZAQAR_SIGNAL`."""
        if uses_zaqar(context):
            await zaqar_transport.close_transport(context)
        return True

    def url(self, context: ResourceContext) -> str:
        """Return the signal URL."""
        return url(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the signal URL and a curl command that calls it, or the Zaqar credentials."""
        if uses_zaqar(context):
            signal = msgspec.json.encode(zaqar_transport.credentials(context)).decode()
            return {"endpoint": None, "token": None, "curl_cli": None, "signal": signal}
        headers = "-H 'Content-Type: application/json' -H 'Accept: application/json'"
        url = self.url(context)
        attributes = {"endpoint": url, "token": "", "curl_cli": f"curl -i -X POST {headers} {url}"}
        return {**attributes, "signal": {"alarm_url": url}}

    def handle_signal(self, data: JsonObject, payload: Mapping[str, Any]) -> tuple[JsonObject, str]:
        """Return the resource data with the signal recorded, and the event message.

        Raises:
            Refused: The status is invalid, the signal is too large, or there are too many signals.
        """
        status = str(payload.get("status") or payload.get("Status") or SUCCESS).upper()
        if status not in {SUCCESS, FAILURE}:
            raise Refused(
                "BadSignal", f'the status must be SUCCESS or FAILURE, not "{status[:40]}"'
            )
        stored_signals: JsonObject = data.get("signals") or {}
        name = str(payload.get("id") or payload.get("UniqueId") or len(stored_signals) + 1)[:255]
        signal_data = payload.get("data", payload.get("Data"))
        reason = str(payload.get("reason") or payload.get("Reason") or f"Signal {name} received")
        reason = reason[:1000]
        size = (
            len(msgspec.json.encode(signal_data)) + len(msgspec.json.encode(stored_signals)) // 16
        )
        if size > DATA_CHARS_MAX or (
            name not in stored_signals and len(stored_signals) >= SIGNALS_MAX
        ):
            raise Refused(
                "BadSignal", "the signal is too large, or the handle has received too many signals"
            )
        signals = {
            **stored_signals,
            name: {"status": status, "reason": reason, "data": signal_data},
        }
        return {**data, "signals": signals}, f"Signal: status:{status} reason:{reason}"


class CfnHandle(Handle):
    """AWS::CloudFormation::WaitConditionHandle: a handle for which `Ref` returns the signal URL."""

    properties: ClassVar = {}

    def reference(self, row: ResourceRow) -> Any:
        """Return the signal URL."""
        return row["attributes"].get("endpoint")


class UpdateHandle(CfnHandle):
    """OS::Heat::UpdateWaitConditionHandle: a handle replaced on every stack update.

    All guests must therefore signal again.
    """

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Always require a replacement."""
        del before, after
        return {"signals": REPLACE}


class SwiftHandle(Handle):
    """OS::Heat::SwiftSignalHandle: a handle whose URL is signalled with PUT."""

    properties: ClassVar = {}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the signal URL and a curl command that calls it."""
        signal_url = self.url(context)
        return {"endpoint": signal_url, "token": "", "curl_cli": f"curl -i -X PUT '{signal_url}'"}

    def reference(self, row: ResourceRow) -> Any:
        """Return the signal URL."""
        return row["attributes"].get("endpoint")


class Condition(ResourceType):
    """OS::Heat::WaitCondition."""

    only_waits = True
    property_names: ClassVar[tuple[str, str, str]] = ("handle", "timeout", "count")
    properties: ClassVar = {
        "handle": Property(required=True, change=IN_PLACE),
        "timeout": Property("number", required=True, change=IN_PLACE),
        "count": Property("integer", default=1, change=IN_PLACE),
    }
    attributes: ClassVar = {"data": "the signal data as JSON, by signal ID"}

    async def _handle(self, context: ResourceContext) -> ResourceContext:
        handle = str(context.properties[self.property_names[0]])
        name = handle.split("/")[4] if "/" in handle else handle
        async with context.service.database.read() as db:
            row = await rows.by_id(db, stacks.RESOURCES, name)
            stack = None if row is None else await rows.by_id(db, stacks.TABLE, row["stack_id"])
        if row is None or stack is None or stack["project_id"] != context.stack["project_id"]:
            raise NotFound("NotFound", f"there is no wait condition handle {name[:80]}")
        return ResourceContext(context.service, stack, row, row["properties"])

    async def _signals(self, context: ResourceContext) -> dict[str, JsonObject]:
        handle = await self._handle(context)
        is_waiting = context.row["status"] == stacks.IN_PROGRESS
        if is_waiting and uses_zaqar(handle) and handle.row["resolved_type"] == HANDLE:
            await zaqar_transport.receive_signals(handle, Handle())
        return dict(handle.data.get("signals") or {})

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once `count` success signals have arrived.

        Raises:
            Refused: A signal reported failure, or the timeout expired.
        """
        signals = await self._signals(context)
        _, timeout, count = (context.properties[name] for name in self.property_names)
        failed = [signal["reason"] for signal in signals.values() if signal["status"] == FAILURE]
        if failed:
            raise Refused("WaitConditionFailure", f"WaitConditionFailure: {';'.join(failed)}")
        if len(signals) >= count:
            return True
        if context.service.now_us() > context.row["updated_us"] + float(timeout) * 1e6:
            text = f"WaitConditionTimeout: {len(signals)} of {count} received"
            raise Refused("WaitConditionTimeout", text)
        return False

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the data of all signals as JSON, keyed by signal ID."""
        data_by_id = {
            name: signal["data"] for name, signal in (await self._signals(context)).items()
        }
        text = msgspec.json.encode(data_by_id).decode()
        return {"data": text, "Data": text}


class SwiftSignal(Condition):
    """OS::Heat::SwiftSignal: an alias of the wait condition."""


class CfnCondition(Condition):
    """AWS::CloudFormation::WaitCondition. With a `CreationPolicy`, it needs no handle."""

    property_names: ClassVar[tuple[str, str, str]] = ("Handle", "Timeout", "Count")
    attributes: ClassVar = {**Condition.attributes, "Data": "an alias of `data`"}
    properties: ClassVar = {
        "Handle": Property(change=IN_PLACE),
        "Timeout": Property("number", change=IN_PLACE),
        "Count": Property("integer", default=1, change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties. `Handle` and `Timeout` require each other."""
        validated = super().validate_properties(values, location)
        if (validated["Handle"], validated["Timeout"]) != (None, None):
            require_handle(validated, location)
        return validated

    async def _signals(self, context: ResourceContext) -> dict[str, JsonObject]:
        return {} if context.properties["Handle"] is None else await super()._signals(context)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Wait for the handle's signals, if there is a handle."""
        return context.properties["Handle"] is None or await super().check_create_complete(context)


def require_handle(values: Mapping[str, Any], location: str) -> None:
    """Raise TemplateFault unless an AWS wait condition has a handle and a timeout."""
    for name in ("Handle", "Timeout"):
        if values[name] is None:
            raise TemplateFault(f"Property {name} not assigned", location)


def secret_matches(row: ResourceRow, secret: str) -> bool:
    """Return True if `secret` matches the handle's secret. Pure."""
    expected = str(row["data"].get("secret") or "")
    return bool(expected) and hmac.compare_digest(expected.encode(), secret.encode())


RESOURCE_TYPES: dict[str, ResourceType] = {
    HANDLE: Handle(),
    "OS::Heat::UpdateWaitConditionHandle": UpdateHandle(),
    "OS::Heat::WaitCondition": Condition(),
    "OS::Heat::SwiftSignalHandle": SwiftHandle(),
    "OS::Heat::SwiftSignal": SwiftSignal(),
    "AWS::CloudFormation::WaitConditionHandle": CfnHandle(),
    "AWS::CloudFormation::WaitCondition": CfnCondition(),
}
