"""The console in the API process: its pages ask the APIs beside them, and the object store of this machine."""

from __future__ import annotations

from core.api.client import Client
from core.env import Env
from core.installation import Config, near_url
from dashboard.app import Console
from dashboard.login_links import LoginLinks
from dashboard.request_context import Apis, ConsoleContext


def open_console(env: Env, config: Config, apis: Apis) -> Console:
    """The console over `apis`, which answers requests to any of them."""
    objects = Client(near_url(config, config.object_port))
    place = config.public_object_url, config.object_port, config.region
    return Console(ConsoleContext(env, apis, objects, *place, LoginLinks(env)))
