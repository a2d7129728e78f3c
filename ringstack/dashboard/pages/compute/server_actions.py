"""Actions on a server's overview tab. Actions that interrupt the guest need a confirmation."""

from __future__ import annotations

from typing import Any, NamedTuple

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute import server_detail, servers
from ringstack.dashboard.pages.compute.server_request import EVACUATION_KEY
from ringstack.dashboard.render import confirm
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message


class Action(NamedTuple):
    """A server action without fields. An action with a `warning` needs a confirmation."""

    body: dict[str, Any]
    button: str = ""
    warning: str = ""


ACTIONS = {
    "start": Action({"os-start": None}),
    "unpause": Action({"unpause": None}),
    "resume": Action({"resume": None}),
    "unshelve": Action({"unshelve": None}),
    "confirm-resize": Action({"confirmResize": None}),
    "stop": Action(
        {"os-stop": None},
        "Stop",
        "The server shuts down. It keeps its disks and IP addresses, and still counts toward "
        "the quota.",
    ),
    "reboot": Action(
        {"reboot": {"type": "SOFT"}},
        "Reboot",
        "The operating system shuts down and starts again. Open connections are closed.",
    ),
    "hard-reboot": Action(
        {"reboot": {"type": "HARD"}},
        "Hard reboot",
        "The server is reset without a shutdown. Data that is not yet written to disk is lost.",
    ),
    "revert-resize": Action(
        {"revertResize": None},
        "Revert resize",
        "The server returns to its previous flavor. If it is running, it restarts.",
    ),
}


async def act(context: PageRequest) -> Response:
    """Perform the action in the path, and show a rejection on the server's page."""
    try:
        return await _perform_action(context)
    except Refused as error:
        return await server_detail.server(context, page_message(error))


async def _perform_action(context: PageRequest) -> Response:
    server_id, name = context.path_params["server"], context.path_params["action"]
    path, url = servers.server_path(server_id), servers.server_url(server_id)
    if name == "image":
        body = await servers.run_action(context, {"createImage": {"name": context.field("name")}})
        return login.redirect(f"{PREFIX}/image/{body['image_id']}")
    if name == "rename":
        change = {"name": context.field("new_name").strip()}
        await servers.call_api(context, "PUT", path, {"server": change})
    elif name == "attach":
        attachment = {"volumeAttachment": {"volumeId": context.field("volume")}}
        await servers.call_api(context, "POST", f"{path}/os-volume_attachments", attachment)
    elif name in {"enable-evacuation", "disable-evacuation"}:
        metadata = {EVACUATION_KEY: str(name == "enable-evacuation")}
        await servers.call_api(context, "POST", f"{path}/metadata", {"metadata": metadata})
    elif action := ACTIONS.get(name):
        if action.warning and context.field("sure") != "yes":
            server = await servers.get_server(context)
            preposition = " of" if name == "revert-resize" else ""
            title = f"{action.button}{preposition} {server['name']}?"
            return await confirm(context, title, action.warning, action.button, url)
        await servers.run_action(context, action.body)
    else:
        raise Refused("BadAction", "Unknown action.")
    return login.redirect(url)
