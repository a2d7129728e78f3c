"""Object version pages: view, restore, lock and permanently delete versions."""

from __future__ import annotations

import asyncio
import datetime as dt
from urllib.parse import quote, urlencode

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import (
    breadcrumbs,
    bucket_url,
    parent_folder,
    requested_object_name,
)
from ringstack.dashboard.pages.storage.object_copy import preserving_parameters
from ringstack.dashboard.pages.storage.s3_client import Bucket, bucket_of, element, parse
from ringstack.dashboard.pages.storage.version_listing import (
    NULL_VERSION,
    ROWS_MAX,
    list_versions,
    object_versions,
)
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PageRequest, delete_each, encode_form_name

CONFIRMED_NAMES_MAX = 10  # Names listed in a confirmation.
SCANNED_PER_PAGE = 1000  # Versions scanned per page of deleted objects.
RESULTS = {  # Messages after the actions of the version list.
    "undelete": "The deletion was undone.",
    "purge": "The objects and all their versions were permanently deleted.",
    "remove": "The selected versions were permanently deleted.",
}
BYPASS = {"x-amz-bypass-governance-retention": "true"}


# -- Bucket pages ---------------------------------------------------------------------------------


async def versions(context: PageRequest) -> Response:
    """Render the versioning status, and either all versions or only the deleted objects."""
    bucket, query = await bucket_of(context), context.query
    prefix, only_deleted = query.get("begins", ""), query.get("show") == "deleted"
    after = query.get("after", ""), query.get("version", "")
    state, lock, page = await asyncio.gather(
        bucket.configuration("versioning"),
        bucket.configuration("object-lock"),
        list_versions(bucket, prefix, SCANNED_PER_PAGE if only_deleted else ROWS_MAX, after),
    )
    rows, next_marker = page
    if only_deleted:
        rows = [row for row in rows if row.is_newest and row.is_delete_marker]
    if len(rows) > ROWS_MAX:
        del rows[ROWS_MAX:]
        next_marker = rows[-1].name, rows[-1].id
    return await show(
        context,
        "versions.html",
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        state=state.text_at("Status") if state else "",
        is_locked=lock is not None,
        begins=prefix,
        only_deleted=only_deleted,
        rows=rows,
        scanned_count=len(page.rows),
        after=next_marker,
        result=RESULTS.get(query.get("done", ""), ""),
    )


async def change(context: PageRequest) -> Response:
    """Enable or suspend versioning, undelete or purge objects, or delete the selected versions."""
    bucket, action = await bucket_of(context), context.path_params["action"]
    selected = context.names("version" if action == "remove" else "mark")
    is_confirmed = context.field("sure") == "yes"
    if action in {"keep", "suspend"}:
        state = element("Status", "Enabled" if action == "keep" else "Suspended")
        await bucket.configure("versioning", element("VersioningConfiguration", state))
    elif action not in RESULTS:
        raise NotFound("NoPage", "Unknown action.")
    elif selected and action != "undelete" and not is_confirmed:
        return await _confirm_deletion(context, [entry.partition(" ")[2] for entry in selected])
    elif action == "purge":
        await delete_each(selected, lambda delete_marker: _purge(bucket, delete_marker))
    else:
        await _delete_versions(bucket, selected)
    return login.redirect(_listing_url(context, done=action if selected else ""))


def _listing_url(context: PageRequest, done: str = "") -> str:
    """Return the URL of the version list, with the filters of the submitted form."""
    filters = {"show": context.field("show"), "begins": context.field("begins"), "done": done}
    query = urlencode({name: value for name, value in filters.items() if value})
    return f"{bucket_url(context.path_params['bucket'])}/versions{'?' * bool(query)}{query}"


async def _delete_versions(bucket: Bucket, selected: list[str]) -> None:
    """Permanently delete versions or delete markers, given as `FORM_ID NAME`."""

    async def remove(entry: str) -> None:
        form_id, _, name = entry.partition(" ")
        version_id = form_id.partition("@")[0]
        if not version_id or not name:  # The request would address the object or the bucket.
            raise Refused("BadVersion", "The selection does not name a version.")
        if version_id == NULL_VERSION:
            rows = (await object_versions(bucket, name)).rows
            if any(row.id == NULL_VERSION and row.form_id != form_id for row in rows):
                raise _replaced_error(name)
        await bucket.request("DELETE", name, query={"versionId": version_id})

    await delete_each(selected, remove)


def _replaced_error(name: str) -> Refused:
    message = f"{name} changed after the page was loaded, and was not deleted. Reload the page."
    return Refused("Replaced", message)


async def _confirm_deletion(context: PageRequest, names: list[str]) -> Response:
    distinct = list(dict.fromkeys(names))
    unlisted = len(distinct) - CONFIRMED_NAMES_MAX
    more = f", and {unlisted} more" if unlisted > 0 else ""
    warning = f"This cannot be undone: {', '.join(distinct[:CONFIRMED_NAMES_MAX])}{more}."
    if context.path_params["action"] == "purge":
        objects = "this object" if len(names) == 1 else f"these {len(names)} objects"
        subject = f"all versions of {objects}"
    else:
        subject = "this version" if len(names) == 1 else f"these {len(names)} versions"
        warning += (
            " If you delete a current version or delete marker, the previous version "
            "becomes current."
        )
    title = f"Permanently delete {subject}?"
    return await confirm(context, title, warning, "Delete permanently", _listing_url(context))


async def _purge(bucket: Bucket, delete_marker: str) -> None:
    """Delete all versions under a delete marker, then the marker itself.

    The object therefore stays deleted if the purge is interrupted.

    Raises:
        Refused: The object has been written again since it was deleted.
    """
    form_id, _, name = delete_marker.partition(" ")

    async def remove(version_id: str) -> None:
        await bucket.request("DELETE", name, query={"versionId": version_id})

    while remaining := (await object_versions(bucket, name)).rows:
        if remaining[0].form_id != form_id:
            raise Refused("Written", f"{name} is no longer deleted.")
        older = [row.id for row in remaining[1:]]
        await delete_each(older or [remaining[0].id], remove)


# -- Version pages --------------------------------------------------------------------------------


async def version(context: PageRequest) -> Response:
    """Render a version's details, retention and legal hold."""
    bucket, name, version_id = (
        await bucket_of(context),
        requested_object_name(context),
        _requested_version_id(context),
    )
    version_query = {"versionId": version_id}
    head, owner, lock = await asyncio.gather(
        bucket.request("HEAD", name, query=version_query),
        bucket.request("GET", name, query={"acl": "", **version_query}),
        bucket.configuration("object-lock"),
    )
    headers, folder = head.headers, parent_folder(name)
    until = headers.get("x-amz-object-lock-retain-until-date", "").removesuffix("Z")
    now = dt.datetime.fromtimestamp(context.console.env.wall_us() / 1e6, dt.UTC)
    return await show(
        context,
        "version.html",
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        path=breadcrumbs(bucket.name, folder),
        name=name,
        label=name.removeprefix(folder),
        id=version_id,
        bytes=int(headers.get("content-length", 0)),
        changed=headers.get("last-modified", ""),
        is_own=bool(parse(owner.body).text_at("Owner", "DisplayName")),
        can_lock=lock is not None,
        mode=headers.get("x-amz-object-lock-mode", "") if until > now.isoformat() else "",
        until=until,
        on_hold=headers.get("x-amz-object-lock-legal-hold") == "ON",
        tomorrow=f"{now + dt.timedelta(days=1):%Y-%m-%d}",
    )


def _requested_version_id(context: PageRequest) -> str:
    """Return the version ID in the request, or raise NotFound."""
    version_id = context.field("id") or context.query.get("id", "")
    if not version_id:
        raise NotFound("NoPage", "No version was specified.")
    return version_id


def version_url(bucket: str, name: str, version_id: str) -> str:
    """Return the URL of a version's page."""
    return f"{bucket_url(bucket)}/version?{urlencode({'name': name, 'id': version_id})}"


def object_url(bucket: str, name: str) -> str:
    """Return the URL of an object's page."""
    return f"{bucket_url(bucket)}/object?{urlencode({'name': name})}"


async def act(context: PageRequest) -> Response:
    """Restore or permanently delete a version, or set its retention or legal hold."""
    actions = {
        "restore": _restore,
        "remove": _remove,
        "retain": _set_retention,
        "hold": _set_legal_hold,
    }
    action = actions.get(context.path_params["action"])
    if action is None:
        raise NotFound("NoPage", "Unknown action.")
    return await action(context, requested_object_name(context), _requested_version_id(context))


async def _restore(context: PageRequest, name: str, version_id: str) -> Response:
    """Copy a version with all its properties to make it the latest.

    While versioning is suspended, the copy replaces the `null` version, so it needs confirmation.
    """
    bucket = await bucket_of(context)
    state = await bucket.configuration("versioning")
    if state and state.text_at("Status") == "Suspended" and context.field("sure") != "yes":
        context.form |= {"name": [encode_form_name(name)], "id": [version_id]}
        return await confirm(
            context,
            f"Restore this version of {name}?",
            "Versioning is suspended, so restoring permanently replaces the content that was "
            "written without versioning. To keep that content, enable versioning first.",
            "Restore",
            object_url(bucket.name, name),
        )
    headers = (await bucket.request("HEAD", name, query={"versionId": version_id})).headers
    query = await preserving_parameters(bucket, name, headers, version_id)
    source = f"/{quote(bucket.name)}/{quote(name)}?versionId={quote(version_id)}"
    await bucket.request("PUT", name, query=query | {"x-amz-copy-source": source})
    return login.redirect(object_url(bucket.name, name))


async def _remove(context: PageRequest, name: str, version_id: str) -> Response:
    bucket_name = context.path_params["bucket"]
    if context.field("sure") != "yes":
        return await confirm(
            context,
            f"Permanently delete this version of {name}?",
            f"Version: {context.field('changed') or version_id}. This cannot be undone.",
            "Delete permanently",
            version_url(bucket_name, name, version_id),
        )
    bucket = await bucket_of(context)
    query = {"versionId": version_id, **(BYPASS if context.field("bypass") else {})}
    if version_id == NULL_VERSION and context.field("changed"):
        query["x-amz-if-match-last-modified-time"] = context.field("changed")
    try:
        await bucket.request("DELETE", name, query=query)
    except Refused as error:
        if error.code != "PreconditionFailed":
            raise
        raise _replaced_error(name) from None
    if (await object_versions(bucket, name)).rows:
        return login.redirect(object_url(bucket_name, name))
    return login.redirect(bucket_url(bucket_name, name[: name.rfind("/") + 1]))


async def _set_retention(context: PageRequest, name: str, version_id: str) -> Response:
    """Retain a version until the end of a day, or clear retention if no day is given."""
    bucket_name, mode, day = (
        context.path_params["bucket"],
        context.field("mode"),
        context.field("until"),
    )
    retention = element("Retention")
    if day:
        if mode == "COMPLIANCE" and context.field("sure") != "yes":
            return await confirm(
                context,
                f"Retain this version of {name} until {day}?",
                "This cannot be undone, even by an administrator. The version uses storage "
                "until that date.",
                "Retain",
                version_url(bucket_name, name, version_id),
            )
        until = element("RetainUntilDate", f"{day}T23:59:59Z")
        retention = element("Retention", element("Mode", mode), until)
    bypass = BYPASS if context.field("bypass") else {}
    query = {"retention": "", "versionId": version_id, **bypass}
    await (await bucket_of(context)).request(
        "PUT", name, query=query, body=retention.render().encode()
    )
    return login.redirect(version_url(bucket_name, name, version_id))


async def _set_legal_hold(context: PageRequest, name: str, version_id: str) -> Response:
    legal_hold = element("LegalHold", element("Status", "ON" if context.field("on") else "OFF"))
    query = {"legal-hold": "", "versionId": version_id}
    await (await bucket_of(context)).request(
        "PUT", name, query=query, body=legal_hold.render().encode()
    )
    return login.redirect(version_url(context.path_params["bucket"], name, version_id))
