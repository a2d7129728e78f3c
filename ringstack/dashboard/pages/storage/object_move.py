"""Pages that rename or move objects and folders within a bucket, in batches."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from urllib.parse import urlencode

from core.errors import Refused, RingstackError
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.storage import bucket_paths
from ringstack.dashboard.pages.storage.folders import ROWS_MAX, folder_exists, next_batch
from ringstack.dashboard.pages.storage.object_rename import rename_object
from ringstack.dashboard.pages.storage.s3_client import bucket_of
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

MOVE_BATCH_SIZE = 100  # Each object takes five requests.
CONCURRENT_MAX = 8


class Move(NamedTuple):
    """Selected objects and folders, and their destination folder.

    `new_name` is empty if the selected items keep their names.
    """

    objects: list[str]
    folders: list[str]
    destination: str
    new_name: str

    def target_of(self, name: str) -> str:
        """Return the new full name of a selected item, or of an object in a selected folder."""
        item = next((folder for folder in self.folders if name.startswith(folder)), name)
        label = item.removeprefix(bucket_paths.parent_folder(item))
        if self.new_name:
            label = self.new_name + "/" * item.endswith("/")
        return self.destination + label + name.removeprefix(item)


async def move(context: PageRequest) -> Response:
    """Show the form for the selection, or move the next batch of its objects.

    If objects remain, the response is a progress page whose form requests the next batch. Objects
    that cannot be moved stay in place, and the page lists them with the reason.
    """
    if not context.names("object") and not context.names("folder"):
        prefix = "".join(context.names("prefix"))
        return login.redirect(bucket_paths.bucket_url(context.path_params["bucket"], prefix))
    if context.field("sure") != "yes":
        return await _show_form(context)
    try:
        plan = _parse_move(context)
        container = await context.objects("HEAD", context.path_params["bucket"])
        if "x-versions-location" in container.headers:
            reason = "deleting the old name would restore its previous version"
            raise Refused("Archive", f"This bucket uses X-Versions-Location, so {reason}.")
        if not context.field("merge") and not context.field("done"):
            await _check_folders_are_new(context, plan)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await _show_form(context, error)
    is_suspended = container.headers.get("x-versions-enabled") == "False"
    return await _move_batch(context, plan, is_suspended=is_suspended)


def _parse_move(context: PageRequest) -> Move:
    """Return the move that the form describes, or raise Refused if it is invalid."""
    objects, folders = context.names("object"), context.names("folder")
    selected, new_name = [*objects, *folders], context.field("name").strip("/")
    if "name" in context.submitted_fields:
        if len(selected) > 1:
            raise Refused("BadName", "Only one object or folder can be renamed at a time.")
        if not new_name:
            raise Refused("BadName", "Enter a name.")
        bucket_paths.check_new_name(new_name)
    destination = context.field("destination")
    # The current folder is valid even if another client gave it an unusual name.
    if destination != bucket_paths.parent_folder(selected[0]) and (
        destination := destination.strip("/")
    ):
        bucket_paths.check_new_name(destination)
        destination += "/"
    plan = Move(objects, folders, destination, new_name)
    for source in selected:
        target = plan.target_of(source)
        if target == source:
            raise Refused("Unchanged", "Enter a different name or folder.")
        # Otherwise, a later batch would list the moved objects and move them again.
        if any(target.startswith(folder) for folder in folders):
            raise Refused("Nested", "A folder cannot be moved into itself.")
        if source in folders and source.startswith(target):
            raise Refused("Nested", f"{source} cannot replace its parent folder {target}.")
    return plan


async def _check_folders_are_new(context: PageRequest, plan: Move) -> None:
    for target in map(plan.target_of, plan.folders):
        if await folder_exists(context, context.path_params["bucket"], target):
            message = f"The folder {target} already exists. Choose another name, or merge them."
            raise Refused("FolderExists", message)


async def _move_batch(context: PageRequest, plan: Move, *, is_suspended: bool) -> Response:
    bucket, batch = await bucket_of(context), await next_batch(context, MOVE_BATCH_SIZE)
    slots = asyncio.Semaphore(CONCURRENT_MAX)
    failures: dict[str, str] = {}

    async def move_object(name: str) -> None:
        async with slots:
            try:
                target = plan.target_of(name)
                await rename_object(context, bucket, name, target, is_suspended=is_suspended)
            except RingstackError as error:
                failures[name] = error.message

    await asyncio.gather(*map(move_object, batch.names))
    if failures and not plan.folders and len(plan.objects) == 1:
        [(name, reason)] = failures.items()
        return await _show_form(context, Refused("NotMoved", f"{name} was not moved. {reason}"))
    done = _count(context, "done") + len(batch.names) - len(failures)
    skipped = _count(context, "skipped") + len(failures)
    if not batch.folders and not skipped:
        query = urlencode({"prefix": plan.destination, "moved": done})
        return login.redirect(f"{bucket_paths.bucket_url(bucket.name)}?{query}")
    return await show(
        context,
        "move-progress.html",
        plan=plan,
        batch=batch,
        done=done,
        skipped=skipped,
        failures=sorted(failures.items()),
        **_location(context),
    )


def _count(context: PageRequest, field: str) -> int:
    return int(context.field(field)) if is_number(context.field(field)) else 0


def _location(context: PageRequest) -> dict[str, Any]:
    """Return the template variables that identify the folder of the selection."""
    bucket, prefix = context.path_params["bucket"], "".join(context.names("prefix"))
    return {
        "bucket": bucket,
        "prefix_in": prefix,
        "path": bucket_paths.breadcrumbs(bucket, prefix),
        "resource_url": bucket_paths.bucket_url(bucket),
    }


async def _show_form(context: PageRequest, error: Refused | None = None) -> Response:
    """Render the form with the current names, or with the values that `error` rejected."""
    objects, folders = context.names("object"), context.names("folder")
    first = (objects or folders)[0]
    parent = bucket_paths.parent_folder(first)
    query = {"format": "json", "delimiter": "/", "prefix": parent, "limit": str(ROWS_MAX)}
    listing = await context.objects("GET", context.path_params["bucket"], query=query)
    subfolders = {entry["subdir"] for entry in listing.body or [] if "subdir" in entry}
    versioning = listing.headers.get("x-versions-enabled")
    return await show(
        context,
        "move.html",
        400 if error else 200,
        objects=objects,
        folders=folders,
        parent=parent,
        name=context.field("name") if error else first.removeprefix(parent).rstrip("/"),
        destination=context.field("destination") if error else parent,
        suggestions=sorted({bucket_paths.parent_folder(parent), *subfolders} - {"", *folders}),
        message=error.message if error else "",
        merges=bool(context.field("merge")),
        offers_merge=error is not None and error.code == "FolderExists",
        has_versions=versioning is not None,
        **_location(context),
    )
