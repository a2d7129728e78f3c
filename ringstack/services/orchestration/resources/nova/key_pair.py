"""The `OS::Nova::KeyPair` resource type."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from typing import Any, ClassVar

from computed.guest import keypairs
from core.errors import NotFound
from ringstack.services.orchestration.resources.base import (
    REPLACE,
    Property,
    ResourceContext,
    not_implemented,
)
from ringstack.services.orchestration.resources.nova_api import BASE, KEY_TYPE_MICROVERSION
from ringstack.services.orchestration.resources.rest_resource import RestResource

CERTIFICATE = "x509"  # Key pair type with which Windows encrypts its password.


class KeyPair(RestResource):
    """OS::Nova::KeyPair."""

    path, singular = f"{BASE}/os-keypairs", "keypair"
    properties: ClassVar = {
        "name": Property(required=True, change=REPLACE),
        "public_key": Property(change=REPLACE),
        "save_private_key": Property("boolean", default=False, change=REPLACE),
        "type": Property(allowed=("ssh", CERTIFICATE), change=REPLACE),
        **not_implemented("user"),
    }
    attributes: ClassVar = {
        "public_key": "",
        "private_key": "available if the key was generated and saved",
    }

    async def prepare_create(self, context: ResourceContext) -> None:
        """Generate a key pair if the template provides no public key."""
        if not context.properties["public_key"]:
            generate, now_s = keypairs.generate, context.service.now_us() // 1_000_000
            if context.properties["type"] == CERTIFICATE:
                now = datetime.fromtimestamp(now_s, UTC)
                generate = partial(keypairs.generate_certificate, context.stack["user_id"], now)
            pair = await context.service.env.offload(generate)
            context.data |= {"public_key": pair.public, "private_key": pair.private}

    async def create(self, context: ResourceContext) -> str:
        """Create the key pair and return its name, which serves as its ID."""
        properties = context.properties
        public = context.data.pop("public_key", properties["public_key"])
        if not properties["save_private_key"]:
            context.data.pop("private_key", None)
        body = {
            "name": properties["name"],
            "public_key": public,
            "type": properties["type"] or "ssh",
        }
        reply = await context.request(
            "POST", self.path, {self.singular: body}, version=KEY_TYPE_MICROVERSION
        )
        key_pair = reply[self.singular]
        context.data["user_id"] = context.stack["user_id"]
        return str(key_pair["name"])

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt the key pair, and record the stack owner as its user.

        Any user ID in the adoption data is ignored.
        """
        context.data["user_id"] = context.stack["user_id"]
        return await super().adopt(context)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the key pair only if the current stack owner created it.

        A different owner may have an unrelated key pair with the same name.
        """
        if context.data.get("user_id", context.stack["user_id"]) != context.stack["user_id"]:
            raise NotFound("NotFound", "the key pair belongs to another user")
        await super().remove(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the public key and, if it was saved, the private key."""
        key_pair = await self.show(context)
        return {
            "public_key": key_pair["public_key"],
            "private_key": context.data.get("private_key", ""),
        }
