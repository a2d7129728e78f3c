"""Copies of guests' UEFI variables in the API, so that they move with a server.

The variables include the boot entries. Disks are in shared storage, so this is the only host file
that a guest may need to start on another host.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from pathlib import Path
from typing import Protocol

from computed.agent.domain_xml import NVRAM_SUFFIX, variables_path
from core.errors import Corrupt, NotFound, RingstackError
from core.real import write_durably

log = logging.getLogger("ringstack.compute")

UPLOAD_INTERVAL_S = 30.0  # Interval of the periodic upload, which protects against host failure.
FILE_BYTES_MAX = 4 << 20  # The firmware's actual variable store is about half a MiB.


class NvramApi(Protocol):
    """The Compute API operations that store compressed UEFI variables."""

    async def firmware(self, server_id: str) -> bytes:
        """Return the stored variables of a server on this host, or empty bytes if none.

        Raises:
            NotFound: The server is not on this host.
            Unavailable: The API is unreachable.
        """
        ...

    async def save_firmware(self, server_id: str, variables: bytes) -> None:
        """Store the compressed variables of a server.

        Raises:
            NotFound: The server is no longer on this host.
            Unavailable: The API is unreachable.
        """
        ...


class NvramStore:
    """Synchronizer of the UEFI variable files in `directory` with the API."""

    def __init__(self, directory: Path, api: NvramApi) -> None:
        self._directory = directory
        self._api = api
        # Modification time of the last uploaded file, by server ID.
        self._uploaded: dict[str, int] = {}

    def _path(self, server_id: str) -> Path:
        return Path(variables_path(str(self._directory), server_id))

    async def download(self, server_id: str) -> None:
        """Download a server's variables if there is no local file, or raise Unavailable.

        Call this before defining the guest.
        """
        path = self._path(server_id)
        if not path.exists() and (data := await self._api.firmware(server_id)):
            try:
                await asyncio.to_thread(lambda: write_durably(path, _decompress(data)))
            except Corrupt as error:  # Most guests can boot without their saved variables.
                log.warning("server %s starts with default UEFI variables: %s", server_id, error)

    async def upload(self, server_id: str) -> None:
        """Upload a server's variables if they have changed, or raise Unavailable.

        This runs periodically and before a guest is destroyed.
        """
        path = self._path(server_id)
        try:
            mtime_ns = path.stat().st_mtime_ns
            if self._uploaded.get(server_id) == mtime_ns:
                return
            data = await asyncio.to_thread(_compress, path)
        except FileNotFoundError:  # The guest has no variables file.
            return
        try:
            await self._api.save_firmware(server_id, data)
        # The server was deleted or has moved to a host with newer variables.
        except NotFound:
            return
        self._uploaded[server_id] = mtime_ns

    async def upload_forever(self) -> None:
        """Upload all changed variable files every `UPLOAD_INTERVAL_S` seconds."""
        while True:
            await asyncio.sleep(UPLOAD_INTERVAL_S)
            names = {path.stem for path in self._directory.glob("*" + NVRAM_SUFFIX)}
            for deleted_id in self._uploaded.keys() - names:
                del self._uploaded[deleted_id]
            for server_id in sorted(names):
                try:
                    await self.upload(server_id)
                except (RingstackError, OSError) as error:
                    log.info("could not save the UEFI variables of server %s: %s", server_id, error)


def _compress(path: Path) -> bytes:
    with path.open("rb") as file:  # QEMU owns the file, so its size is not trusted.
        return zlib.compress(file.read(FILE_BYTES_MAX), 1)


def _decompress(data: bytes) -> bytes:
    """Decompress untrusted data from another host with a size limit, or raise Corrupt."""
    decompressor = zlib.decompressobj()
    try:
        variables = decompressor.decompress(data, FILE_BYTES_MAX)
    except zlib.error as error:
        raise Corrupt("Firmware", f"the UEFI variables cannot be decompressed: {error}") from None
    if not decompressor.eof:
        raise Corrupt("Firmware", "the UEFI variable data is truncated or too large")
    return variables
