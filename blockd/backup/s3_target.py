"""Backup target in an external S3 bucket, implementing `blockd.contract.Chunks`.

The container name is the first component of each object key.
"""

from __future__ import annotations

from lxml import etree

from blockd.backup.swift_target import raise_for_status
from core.aws.s3_signature import Account, headers_for, path_of
from core.aws.sigv4 import canonical_query
from core.env import Env
from core.errors import Unavailable
from core.http.client import BODY_BYTES_MAX, TIMEOUT_S, Reply
from core.http.external_client import ExternalClient
from core.outside_effects import OutsideEffects
from core.settings.block_storage import BackupTarget

NAMES_MAX = 1000
PARSER_OPTIONS = {"resolve_entities": False, "no_network": True, "load_dtd": False}


class S3Chunks:
    """Backup object storage that uses path-style S3 requests.

    The bucket is created on first use. `timeout_s` limits each request, and `size_max` the bytes of
    each response.
    """

    def __init__(
        self,
        env: Env,
        target: BackupTarget,
        *,
        timeout_s: float = TIMEOUT_S,
        size_max: int = BODY_BYTES_MAX,
        effects: OutsideEffects | None = None,
    ) -> None:
        self._effects = effects or OutsideEffects()
        self._env = env
        self._timeout_s, self._size_max = timeout_s, size_max
        self._client = ExternalClient(target.endpoint.rstrip("/"))
        self._host = target.endpoint.rstrip("/").partition("://")[2]
        self._bucket = target.bucket
        self._account = Account(target.access_key, target.secret_key, target.region)

    async def _call(
        self, method: str, key: str, body: bytes = b"", query: dict[str, str] | None = None
    ) -> Reply:
        if method != "GET":
            self._effects.check("writing to the backup target")
        path, pairs = path_of(self._bucket, key), canonical_query((query or {}).items())
        headers = headers_for(
            self._account,
            method,
            self._host,
            path,
            query=pairs,
            body=body,
            now_us=self._env.wall_us(),
        )
        address = f"{path}?{pairs}" if pairs else path
        return await self._client.call(
            method,
            address,
            body,
            headers=headers,
            timeout_s=self._timeout_s,
            size_max=self._size_max,
        )

    async def put(self, container: str, name: str, data: bytes) -> None:
        """Store an object."""
        reply = await self._call("PUT", f"{container}/{name}", data)
        if reply.status == 404:
            raise_for_status(await self._call("PUT", ""), "backup bucket")
            reply = await self._call("PUT", f"{container}/{name}", data)
        raise_for_status(reply, f"object {name}")

    async def get(self, container: str, name: str) -> bytes:
        """Return the contents of an object."""
        return raise_for_status(
            await self._call("GET", f"{container}/{name}"), f"object {name}"
        ).body

    async def names(self, container: str, prefix: str) -> list[str]:
        """Return up to `NAMES_MAX` object names that start with `prefix`."""
        query = {"list-type": "2", "max-keys": str(NAMES_MAX), "prefix": f"{container}/{prefix}"}
        reply = await self._call("GET", "", query=query)
        if reply.status == 404:
            return []
        body = raise_for_status(reply, "backup bucket").body
        try:
            tree = etree.fromstring(body, etree.XMLParser(**PARSER_OPTIONS))
        except etree.XMLSyntaxError:
            raise Unavailable("BadListing", "the S3 service's listing cannot be read") from None
        keys = [str(element.text) for element in tree.iter("{*}Key") if element.text]
        return [key.removeprefix(f"{container}/") for key in keys]

    async def delete(self, container: str, name: str) -> None:
        """Delete an object if it exists."""
        reply = await self._call("DELETE", f"{container}/{name}")
        if reply.status != 404:
            raise_for_status(reply, f"object {name}")
