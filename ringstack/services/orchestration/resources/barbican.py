"""`OS::Barbican::*` types for the certificates of listeners. Their physical IDs are URLs."""

from __future__ import annotations

import base64
from typing import Any, ClassVar
from urllib.parse import quote

from core.api.in_process_client import error_of
from core.errors import Refused
from ringstack.services.orchestration.resources.base import (
    Property,
    ResourceContext,
    optional_strings,
    replacing,
)
from ringstack.services.orchestration.resources.rest_resource import (
    RestResource,
    service_attributes,
)

BASE = "/key-manager/v1"
CERTIFICATE_PARTS = ("certificate", "private_key", "private_key_passphrase", "intermediates")


class BarbicanResource(RestResource):
    """Base class for Barbican's objects, whose request and response bodies have no wrapper."""

    def fields(self, values: dict[str, Any]) -> dict[str, Any]:
        """Convert the properties that are set to the body of a create request."""
        raise NotImplementedError

    def _path_of(self, context: ResourceContext) -> str:
        return f"{self.path}/{quote(context.id.rpartition('/')[2], safe='')}"

    async def create(self, context: ResourceContext) -> str:
        body = self.fields(await self.request_body(context, context.properties))
        return str((await context.request("POST", self.path, body))[f"{self.singular}_ref"])

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        return dict(await context.request("GET", self._path_of(context)))

    async def remove(self, context: ResourceContext) -> None:
        await context.request("DELETE", self._path_of(context))


class Secret(BarbicanResource):
    """OS::Barbican::Secret: a key, certificate or passphrase that is stored encrypted."""

    path, singular = f"{BASE}/secrets", "secret"
    attributes: ClassVar = service_attributes("status")
    properties: ClassVar = replacing(
        {
            **optional_strings("name", "payload", "payload_content_type", "secret_type"),
            **optional_strings("algorithm", "expiration", "mode"),
            "payload_content_encoding": Property(allowed=("base64",)),
            "bit_length": Property("integer", minimum=1),
        }
    )

    def fields(self, values: dict[str, Any]) -> dict[str, Any]:
        if "payload" not in values:
            return values
        if "payload_content_encoding" in values:
            return {name: values[name] for name in values if not name.startswith("payload")}
        return {"payload_content_type": "text/plain", **values}

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Upload a binary payload. PKCS#12 is too slow to convert in `create`'s transaction."""
        values = context.properties
        is_binary = values["payload"] is not None and values["payload_content_encoding"]
        if not is_binary or "content_types" in await self.show(context):
            return True
        try:
            data = base64.b64decode("".join(values["payload"].split()), validate=True)
        except ValueError:
            raise Refused("InvalidPayload", "the payload is not valid Base64") from None
        caller = context.service.context(context.stack["project_id"], context.stack["user_id"])
        content_type = values["payload_content_type"] or "application/octet-stream"
        status, response = await context.service.apps.request(
            caller, "PUT", self._path_of(context), data, content_type=content_type
        )
        if status >= 300:
            raise error_of(status, response)
        return True


class CertificateContainer(BarbicanResource):
    """OS::Barbican::CertificateContainer: references to a certificate and its private key."""

    path, singular = f"{BASE}/containers", "container"
    attributes: ClassVar = service_attributes("consumers", "container_ref", "secret_refs", "status")
    properties: ClassVar = replacing(
        optional_strings("name", *(f"{part}_ref" for part in CERTIFICATE_PARTS))
    )

    def fields(self, values: dict[str, Any]) -> dict[str, Any]:
        secrets = [
            {"name": part, "secret_ref": reference}
            for part in CERTIFICATE_PARTS
            if (reference := values.pop(f"{part}_ref", None))
        ]
        return {**values, "type": "certificate", "secret_refs": secrets}


RESOURCE_TYPES = {
    "OS::Barbican::CertificateContainer": CertificateContainer(),
    "OS::Barbican::Secret": Secret(),
}
