"""Construction of the web console, which calls the APIs and local object store."""

from __future__ import annotations

from core.env import Env
from core.http.client import Client
from core.installation import Config, local_url
from dashboard.app import Console
from dashboard.login_links import LoginLinks
from dashboard.request_context import Apis, ConsoleContext


def open_console(env: Env, config: Config, apis: Apis) -> Console:
    """Build the web console. `apis` handles its requests to any of the APIs."""
    objects = Client(local_url(config, config.object_port))
    location = config.public_object_url, config.object_port, config.region
    return Console(ConsoleContext(env, apis, objects, *location, LoginLinks(env)))
