"""The passwords and the random seed on a server's config drive, encrypted in the database.

The host rewrites the drive at every start, so the secrets are stored until the server is deleted.
The credential vault encrypts each value and binds it to its server and its name.
"""

from __future__ import annotations

import base64
import logging

from computed.db import servers
from computed.service import Service
from computed.tables.server import ServerRow
from core.errors import Corrupt
from core.sql.database import Connection

log = logging.getLogger("ringstack.compute")


async def store(db: Connection, service: Service, server: ServerRow, **passwords: str) -> None:
    """Encrypt and store passwords and a new random seed for a server's config drive.

    `passwords` holds `admin_pass`, `rescue_pass` or `guest_file`. Nothing is stored for a server
    without a config drive because, as in Nova, the HTTP metadata service does not serve them.
    """
    if not server["config_drive"]:
        return
    stored = dict(server["drive_secrets"] or {})
    for name, value in {**passwords, "seed": service.env.random_bytes(32).hex()}.items():
        ciphertext = service.vault.encrypt(_vault_name(server, name), value)
        stored[name] = base64.b64encode(ciphertext).decode()
    await servers.update(db, service, server["id"], drive_secrets=stored)


def decrypt(service: Service, server: ServerRow) -> dict[str, str]:
    """Return a server's decrypted secrets by name.

    A secret that cannot be decrypted is logged and omitted, so that the server can still start.
    """
    secrets = {}
    for name, text in (server["drive_secrets"] or {}).items():
        try:
            secrets[name] = service.vault.decrypt(_vault_name(server, name), base64.b64decode(text))
        except (Corrupt, ValueError) as error:
            log.warning("the config drive of server %s omits %s: %s", server["id"], name, error)
    return secrets


def _vault_name(server: ServerRow, name: str) -> str:
    return f"server/{server['id']}/{name}"
