"""The queue service's definition. Except for quotas, the queue daemon serves its APIs."""

from __future__ import annotations

from functools import partial

from authd.identity_api import on_project_deleted
from core.api.app import App, Authenticate, uuid_text
from core.auth.policy import Policy
from core.http.message import Request, Response
from core.rpc import queue_wire
from core.rpc.queue_client import NotSent, QueueClient
from core.rpc.queue_relay import error_response, relay
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from ringstack.services.queues.control_plane.migrations import SCHEMA
from ringstack.services.queues.control_plane.service import POLICY, QUOTAS_PATH, Messaging
from store.contract import Store

PREFIX = "/messaging"


async def relay_request(service: Messaging, api: str, prefix: str, request: Request) -> Response:
    """Give a request its ID, and pass it to the queue daemon."""
    request.context["id"] = f"req-{uuid_text(service.env)}"
    if service.client is None:
        return error_response(api, request, 503, "ServiceUnavailable", NotSent().message)
    return await relay(service.client, api, prefix, request)


class MessagingApp(App):
    """The application that serves the quota routes, and relays all other paths to Zaqar."""

    service: Messaging

    async def handle(self, request: Request) -> Response:
        if request.path.startswith(f"{PREFIX}{QUOTAS_PATH}/"):
            return await super().handle(request)
        return await relay_request(self.service, queue_wire.ZAQAR, PREFIX, request)


class MessagingApi(ApiDefinition[Messaging]):
    """The definition of an API whose application needs the service's state."""

    def create_app(
        self,
        service: Messaging,
        authenticate: Authenticate,
        address: str,
        policy: Policy | None = None,
    ) -> App:
        app = super().create_app(service, authenticate, address, policy)
        assert isinstance(app, MessagingApp)
        app.service = service
        return app


async def open_service(context: ServiceContext) -> Messaging:
    """Create the service's state, and mount the relays for SQS and SNS."""
    client, store = context.find(QueueClient), context.find(Store)
    service = Messaging(
        context.env, context.database, context.policy(POLICY), context.config.queue, client, store
    )
    for api in (queue_wire.SQS, queue_wire.SNS):
        context.handlers[f"/{api}"] = partial(relay_request, service, api, f"/{api}")
    on_project_deleted(context.database, service.on_project_deleted)
    return service


API = MessagingApi(
    PREFIX, POLICY, Messaging.routes, [CatalogEntry("messaging", "zaqar")], app_class=MessagingApp
)
DEFINITION = ServiceDefinition(open_service, [API], SCHEMA, loops=[Messaging.clean_up_forever])
