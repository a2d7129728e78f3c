"""The forms that create, change and delete database instances and their backups."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.balancer.client import path_id, submit, unknown_action
from ringstack.dashboard.pages.data import databases
from ringstack.dashboard.pages.data.databases import Resource, call_api, instance_path
from ringstack.dashboard.render import confirm
from ringstack.dashboard.request_context import PREFIX, PageRequest, page_message

# The path suffix and the handler of each tab, with the actions of its forms.
TABS = (
    ("", databases.instance, {"restart", "flavor", "grow", "delete"}),
    (
        "/users",
        databases.users,
        {"add-database", "drop-database", "add-user", "drop-user", "root", "disable-root"},
    ),
    ("/backups", databases.backups, {"backup", "schedule", "unschedule"}),
    ("/copies", databases.copies, {"branch", "restore", "replica", "promote", "detach"}),
)
# Each title is followed by the name in the field `target`, or else by the instance's name.
CONFIRMATIONS = {
    "delete": ("Delete instance", "Its data is lost. Its backups and branches remain."),
    "restart": ("Restart instance", "Open connections are closed."),
    "flavor": ("Resize instance", "The instance restarts, and open connections are closed."),
    "drop-database": ("Delete database", "Its tables and their data are lost."),
    "drop-user": ("Delete user", "Applications can no longer log in as this user."),
    "root": ("Generate a root password for", "Any earlier root password stops working."),
    "disable-root": ("Disable the root user of", "The root password stops working."),
    "promote": ("Promote replica", "The current primary stops accepting writes first."),
    "detach": ("Detach replica", "It accepts writes, and never follows its primary again."),
}


def _number(context: PageRequest, field: str, label: str) -> int:
    if not is_number(text := context.field(field).strip()):
        raise Refused("BadNumber", f"{label} must be a whole number.")
    return int(text)


def _requested_instance(context: PageRequest) -> Resource:
    field = context.field
    instance: Resource = {
        "name": field("name").strip(),
        "flavorRef": field("flavor"),
        "volume": {"size": _number(context, "size", "The volume size")},
        "nics": [{"net-id": field("network")}],
        "access": {"is_public": bool(field("public"))},
    }
    if cidrs := field("cidrs").replace(",", " ").split():
        instance["access"]["allowed_cidrs"] = cidrs
    if field("backup"):
        return instance | {"restorePoint": {"backupRef": field("backup")}}
    engine, _, version = field("datastore").partition("/")
    instance["datastore"] = {"type": engine, "version": version}
    instance["databases"] = [{"name": field("database")}] if field("database") else []
    if field("user") or field("password"):
        user = {"name": field("user"), "password": field("password")}
        instance["users"] = [{**user, "databases": instance["databases"]}]
    return instance


async def create_instance(context: PageRequest) -> Response:
    """Create an instance, either empty or from a backup."""

    async def create() -> str:
        body = {"instance": _requested_instance(context)}
        return (
            f"/database/{(await call_api(context, 'POST', '/instances', body))['instance']['id']}"
        )

    return await submit(context, create(), databases.new_instance)


def _request_for(context: PageRequest, action: str, instance: Resource) -> tuple[str, str, Any]:
    """Return the method, path and body of the API request for a form of an instance."""
    path, name, field = instance_path(context), context.field("name").strip(), context.field
    instance_id = instance["id"]
    if action == "grow":
        volume = {"size": _number(context, "size", "The volume size")}
        return "POST", f"{path}/action", {"resize": {"volume": volume}}
    if action == "schedule":
        days = _number(context, "days", "The retention period")
        schedule = {"time": field("time"), "retention_days": days}
        return "PUT", path, {"instance": {"backup_schedule": schedule}}
    target, source = quote(field("target"), safe=""), {"instanceRef": instance_id}
    grants = [{"name": database} for database in context.form.get("database", [])]
    user = {"name": name, "password": field("password"), "databases": grants}
    backup = {"name": name, "instance": instance_id, "incremental": int(bool(field("incremental")))}
    # A browser omits the seconds of a time if they are zero.
    time = field("time") + ":00" * (field("time").count(":") == 1) + "Z"
    copies: dict[str, Resource] = {
        "branch": {"restorePoint": source},
        "restore": {"restorePoint": {**source, "time": time}},
        "replica": {"replica_of": instance_id},
    }
    if action in copies:
        copy = {"name": name, "access": instance["access"], **copies[action]}
        return "POST", "/instances", {"instance": copy}
    requests: dict[str, tuple[str, str, Any]] = {
        "delete": ("DELETE", path, None),
        "restart": ("POST", f"{path}/action", {"restart": {}}),
        "flavor": ("POST", f"{path}/action", {"resize": {"flavorRef": field("flavor")}}),
        "add-database": ("POST", f"{path}/databases", {"databases": [{"name": name}]}),
        "drop-database": ("DELETE", f"{path}/databases/{target}", None),
        "add-user": ("POST", f"{path}/users", {"users": [user]}),
        "drop-user": ("DELETE", f"{path}/users/{target}", None),
        "root": ("POST", f"{path}/root", {}),
        "disable-root": ("DELETE", f"{path}/root", None),
        "backup": ("POST", "/backups", {"backup": backup}),
        "unschedule": ("PUT", path, {"instance": {"backup_schedule": None}}),
        "promote": ("POST", f"{path}/action", {"promote_to_replica_source": {}}),
        "detach": ("PUT", path, {"instance": {"replica_of": ""}}),
    }
    return requests[action]


async def act(context: PageRequest) -> Response:
    """Submit a form of an instance's tab, after a confirmation if the action is disruptive."""
    action = context.path_params["action"]
    tab = next((tab for tab in TABS if action in tab[2]), None)
    if tab is None:
        raise unknown_action()
    back = f"/database/{path_id(context, 'database')}{tab[0]}"
    item = (await call_api(context, "GET", instance_path(context)))["instance"]
    if action.startswith("drop-") and not context.field("target"):
        raise Refused("NoTarget", "Select the database or user to delete.")
    if action in CONFIRMATIONS and context.field("sure") != "yes":
        title, warning = CONFIRMATIONS[action]
        question = f"{title} {context.field('target').removesuffix('@%') or item['name']}?"
        return await confirm(context, question, warning, title.split()[0], PREFIX + back)
    try:
        result = await call_api(context, *_request_for(context, action, item))
    except Refused as error:
        return await tab[1](context, page_message(error))
    if action == "root":
        return await databases.users(context, root=result["user"])
    if result and "instance" in result:
        back = f"/database/{result['instance']['id']}"
    return login.redirect(PREFIX + ("/databases" if action == "delete" else back))


async def delete_backup(context: PageRequest) -> Response:
    """Delete the backup in the field `backup`, after a confirmation."""
    if not context.field("backup"):
        raise Refused("NoBackup", "Select the backup to delete.")
    path, back = (
        f"/backups/{quote(context.field('backup'), safe='')}",
        f"{PREFIX}/databases/backups",
    )
    if context.field("sure") != "yes":
        title = f"Delete backup {(await call_api(context, 'GET', path))['backup']['name']}?"
        warning = "The incremental backups that depend on it are deleted too."
        return await confirm(context, title, warning, "Delete", back)
    await call_api(context, "DELETE", path)
    return login.redirect(back)
