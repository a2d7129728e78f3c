"""Assembly of the control plane: the enabled services on one database.

The API process and the simulator both use it. They differ in the backends that they register in the
context beforehand.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from authd.identity_api import IdentityAPI
from core.api.app import App
from core.installation import api_url
from core.service.context import ServiceContext
from core.service.definition import ServiceDefinition
from core.sql.schema_upgrade import migrate


async def compose(
    context: ServiceContext, definitions: Sequence[ServiceDefinition[Any]]
) -> list[App]:
    """Migrate and open the services in order, and return their APIs.

    The context provides each service's state under its class afterwards. The caller must run
    `context.loops`, and close `context.cleanup` when it stops.
    """
    address = api_url(context.config)
    context.catalog += [
        entry._replace(url=address + api.prefix + entry.url)
        for definition in definitions
        for api in definition.apis
        for entry in api.catalog
    ]
    apps = []
    for definition in definitions:
        if definition.schema is not None:
            await migrate(context.database, definition.schema)
        service = await definition.open(context)
        context.provide(type(service), service)
        identity = context.require(IdentityAPI)
        for api in definition.apis:
            authenticate = identity.token_authenticator(api.service_type, api.prefix)
            if api.authenticator is not None:
                authenticate = api.authenticator(context, authenticate)
            apps.append(api.create_app(service, authenticate, address, context.policy(api.policy)))
        if definition.worker is not None:
            worker = definition.worker(service)
            context.loops.append(worker.run_forever)
            context.job_queues.append(worker.queue)
        context.loops += [partial(loop, service) for loop in definition.loops]
    context.apps.add(*apps)
    return apps
