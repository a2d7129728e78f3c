"""Definition of the identity service: start-up, bootstrap and routes."""

from __future__ import annotations

import dataclasses
from pathlib import Path

from authd import purge, revocations
from authd.api.discovery import Discovery
from authd.bootstrap import (
    BootstrapPlan,
    bootstrap,
    mark_default_endpoints,
    register_services,
    update_endpoint_address,
)
from authd.default_endpoints import OBJECT_PATH
from authd.federation.oidc import OpenIdConnect
from authd.identity.password import Hasher
from authd.identity_api import IdentityAPI, on_project_deleted
from authd.login.known_addresses import KnownAddresses
from authd.migrations import SCHEMA
from authd.resources import RESOURCES
from authd.rules import POLICY
from authd.service import Service
from authd.vault import DIRECTORY, Vault
from core.api.route import Route
from core.auth import keyring as keys
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.env import Env
from core.installation import Config, Installation, object_url
from core.rpc.mtls import Trust
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from core.settings.identity import IdentitySettings
from core.sql.database import Database


async def load_service(
    env: Env,
    database: Database,
    policy: Policy,
    node: str,
    keyring: Keyring,
    *,
    settings: IdentitySettings,
    federation_file: Path,
) -> Service:
    """Load the in-memory state and return the identity service."""
    known_addresses = KnownAddresses()
    vault = Vault(keyring.directory.parent / DIRECTORY, env)
    service = Service(
        env,
        database,
        policy,
        node,
        keyring,
        Hasher(env, known_addresses),
        RevocationList(),
        vault,
        known_addresses,
        OpenIdConnect(env, federation_file),
        settings,
    )

    async def follow() -> None:
        await revocations.load_new(database, service.revoked)

    await follow()
    database.commit_hooks.append(follow)
    return service


# See docs/reference/conformance-identity.md.
NOT_IMPLEMENTED = ("v3/OS-OAUTH1", "v3/OS-SIMPLE-CERT")


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Identity API."""
    routes = [route for resource in RESOURCES for route in resource(service).routes()]
    return routes + Discovery(routes).routes()


def is_single_node(installation: Installation, config: Config) -> bool:
    """Return True if this is the cloud's only node."""
    if config.cluster_listen is None:
        return True
    return len(Trust(installation.identity).membership().members) == 1


def bootstrap_plan(context: ServiceContext) -> BootstrapPlan:
    """Return a new cloud's initial identity data: credentials, region and catalog."""
    secrets = context.secrets
    project_name, _, admin_name = secrets.user.partition(":")
    swift_url = object_url(context.config) + OBJECT_PATH
    return BootstrapPlan(
        admin_name=admin_name,
        admin_password=secrets.key,
        admin_project_name=project_name,
        admin_project_id=secrets.account.removeprefix("AUTH_"),
        access_key=secrets.access_key,
        secret_key=secrets.secret_key,
        demo_password=secrets.demo_key or secrets.key,
        region=context.config.region,
        catalog=[*context.catalog, CatalogEntry("object-store", "swift", swift_url)],
    )


async def open_service(context: ServiceContext) -> Service:
    """Create the identity service, bootstrap a new cloud and update the catalog."""
    installation = context.installation
    keys.create(installation.keys, context.env)
    keyring = Keyring(installation.keys)
    keyring.load()
    service = await context.create(
        load_service,
        POLICY,
        keyring,
        settings=context.config.identity_settings,
        federation_file=installation.data / "federation.yaml",
    )
    if not context.database.sqlite:
        service = dataclasses.replace(service, node_config=context.config)
    plan = bootstrap_plan(context)
    await bootstrap(service, plan)
    await register_services(service, plan)
    # Several nodes may serve one catalog, each at a different address.
    # A restored cloud must never direct its clients to the original.
    if is_single_node(installation, context.config) or context.config.backup.recovery:
        await update_endpoint_address(service, plan, context.config.former)
    if service.node_config is not None:
        await mark_default_endpoints(service, plan, service.node_config)
    identity = IdentityAPI(service)
    on_project_deleted(context.database, identity.stack_users.on_project_deleted)
    context.provide(IdentityAPI, identity)
    return service


API = ApiDefinition(
    "/identity",
    POLICY,
    routes_of,
    [CatalogEntry("identity", "keystone")],
    unimplemented=NOT_IMPLEMENTED,
)
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA, loops=[purge.run_forever])
