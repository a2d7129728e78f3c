"""Assembly of the identity service: migrations, bootstrap and routes."""

from __future__ import annotations

from pathlib import Path

from authd import revocations, settings
from authd.api.discovery import Discovery
from authd.authentication import authenticator
from authd.federation.oidc import OpenIdConnect
from authd.identity.password import Hasher
from authd.login.known_addresses import KnownAddresses
from authd.migrations import SCHEMA
from authd.resources import RESOURCES
from authd.rules import RULES
from authd.service import Service
from authd.vault import DIRECTORY, Vault
from core.api.app import App
from core.api.route import Route, RouteTable
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.env import Env
from core.sql.database import Database
from core.sql.schema_upgrade import migrate

PREFIX = "/identity"
TYPE = "identity"


async def open_service(
    env: Env, database: Database, keyring: Keyring, *, policy_file: Path, federation_file: Path
) -> Service:
    """Migrate the tables, load the in-memory state and return the identity service."""
    await migrate(database, SCHEMA)
    policy = Policy(RULES, policy_file)
    known_addresses = KnownAddresses()
    vault = Vault(keyring.directory.parent / DIRECTORY, env)
    service = Service(
        env,
        database,
        policy,
        keyring,
        Hasher(env, known_addresses),
        RevocationList(),
        vault,
        known_addresses,
        OpenIdConnect(env, federation_file),
        settings.load(policy_file.with_name(settings.FILE)),
    )

    async def follow() -> None:
        await revocations.load_new(database, service.revoked)

    await follow()
    database.commit_hooks.append(follow)
    return service


NOT_IMPLEMENTED = (
    "v3/OS-OAUTH1",
    "v3/OS-SIMPLE-CERT",
)  # See docs/reference/conformance-identity.md.


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Identity API."""
    routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return routes + Discovery(routes).routes()


def create_app(service: Service, address: str) -> App:
    """Create the Identity API application.

    `address` (`http://host:port`) is used in links if a request has no valid Host header.
    """
    return App(
        service.env,
        RouteTable(routes_of(service), unimplemented=NOT_IMPLEMENTED),
        prefix=PREFIX,
        policy=service.policy,
        authenticate=authenticator(service, TYPE, PREFIX),
        address=address,
    )
