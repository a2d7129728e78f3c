"""`OS::Barbican::*` types for the certificates of listeners. Their physical IDs are URLs."""

from __future__ import annotations

from typing import Any, ClassVar
from urllib.parse import quote

from stackd.resources.base import Property, ResourceContext, optional_strings, replacing
from stackd.resources.rest_resource import RestResource, service_attributes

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
            **optional_strings("algorithm", "expiration", "mode", "payload_content_encoding"),
            "bit_length": Property("integer", minimum=1),
        }
    )

    def fields(self, values: dict[str, Any]) -> dict[str, Any]:
        return {"payload_content_type": "text/plain", **values} if "payload" in values else values

    async def prepare_create(self, context: ResourceContext) -> None:
        """Store a binary payload outside the transaction, because PKCS#12 is slow to convert."""
        if context.properties["payload_content_encoding"]:
            context.data["stored"] = await super().create(context)

    async def create(self, context: ResourceContext) -> str:
        return str(context.data.pop("stored", None) or await super().create(context))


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
