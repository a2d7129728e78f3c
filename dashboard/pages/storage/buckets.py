"""Pages of buckets and objects: look, upload, download, share, delete.

But for the beginning of a text, bytes never pass this process: browsers send them to the object store and get them there, by URLs that are signed here with a key of the
visitor's own.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import re
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlencode

import msgspec

from core.auth.s3_signature import FOR_ORIGIN, Account, path_of, signed_url
from core.errors import NotFound, Refused, Unavailable
from core.http.message import Response
from dashboard import login
from dashboard.pages.storage.s3_client import Bucket, account_of, bucket_of
from dashboard.pages.storage.version_listing import Page, of_object
from dashboard.render import is_reachable, show
from dashboard.request_context import PREFIX, PageRequest

ROWS_MAX = 100
FOLDERS_MAX = 20  # shown above a list: a name can be nothing but slashes
DELETED_AT_ONCE = 1000  # by one request, so that the object store answers in time and the page tells how far it is
NAME = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")  # what every S3 client takes
COUNTED_MAX = 1000
DOWNLOAD_S = 900
PARTS_S = 86_400  # what is signed for one upload in parts is worth nothing once that has ended
LIVES_S = {"an hour": 3600, "a day": 86_400, "a week": 604_800}
SIGNED_MAX = 100
STEPS = frozenset(  # of uploads: method and names in the query
    {
        ("PUT", ""),
        ("HEAD", ""),  # whether what was stored before a reload is still there
        ("POST", "uploads"),
        ("PUT", "partNumber uploadId"),
        ("GET", "uploadId"),
        ("POST", "uploadId"),
        ("DELETE", "uploadId"),
    }
)
ELEMENTS = {  # that show an object, by its type; none of them runs anything
    "img": re.compile(r"image/(png|jpeg|gif|webp|avif)"),
    "video": re.compile(r"video/(mp4|webm|ogg)"),
    "audio": re.compile(r"audio/(mpeg|mp4|ogg|webm|(x-)?(wav|flac|m4a))"),
    "pre": re.compile(
        r"text/.*|application/(x-)?(json|xml|yaml|toml|sh|javascript)|.*\+(xml|json)"
    ),
}
BEGINNING_BYTES = 8192  # of a text that are shown


# -- buckets -------------------------------------------------------------------------------------


async def buckets(visit: PageRequest, message: str = "", name: str = "") -> Response:
    """All buckets with their sizes, in one request."""
    after = visit.query.get("after", "")
    query = {"format": "json", "limit": str(ROWS_MAX + 1), "marker": after}
    found = await visit.objects("GET", query=query)
    rows = found.body or []
    totals = {
        "objects": int(found.headers.get("x-account-object-count", 0)),
        "bytes": int(found.headers.get("x-account-bytes-used", 0)),
        "buckets": int(found.headers.get("x-account-container-count", 0)),
    }
    more = rows[ROWS_MAX - 1]["name"] if len(rows) > ROWS_MAX else ""
    return await show(
        visit,
        "buckets.html",
        400 if message else 200,
        rows=rows[:ROWS_MAX],
        totals=totals,
        more=more,
        message=message,
        name=name,
    )


async def make_bucket(visit: PageRequest) -> Response:
    """A new bucket, which others find by its name, too; what is wrong with that is said beside the form."""
    name = visit.field("name").strip()
    if NAME.fullmatch(name) is None:
        told = "3 to 63 small letters, digits, dots and dashes, so that every program takes it."
        return await buckets(visit, told, name)
    try:
        await Bucket(visit, await account_of(visit), name).ask("PUT")
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await buckets(visit, error.message, name)
    return login.led(bucket_url(name))


def bucket_url(bucket: str, prefix: str = "") -> str:
    """The page of a bucket, or of a folder in it."""
    query = "?" + urlencode({"prefix": prefix}) if prefix else ""
    return f"{PREFIX}/bucket/{quote(bucket, safe='')}{query}"


async def delete_bucket(visit: PageRequest) -> Response:
    """An empty bucket goes at once; a full one says what it holds."""
    bucket = visit.place["bucket"]
    try:
        await visit.objects("DELETE", bucket)
    except Refused as error:
        if error.code != "409":
            raise
        told = (
            f"{bucket} still holds objects: select and delete them first. "
            "If it keeps old versions, remove what is left of them on its page of versions."
        )
        raise Refused("NotEmpty", told) from None
    return login.led(f"{PREFIX}/buckets")


# -- objects -------------------------------------------------------------------------------------


class Row(NamedTuple):
    """A folder (its name ends with "/", the rest is empty) or an object of a listing."""

    name: str
    label: str
    size: int = 0
    changed: str = ""


async def bucket(visit: PageRequest) -> Response:
    """A folder of a bucket, a hundred rows at a time; `begins` is what names begin with."""
    name = visit.place["bucket"]
    prefix = visit.query.get("prefix") or unquote(visit.query.get("in", ""))
    begins, after = visit.query.get("begins", ""), visit.query.get("after", "")
    query = {"format": "json", "delimiter": "/", "limit": str(ROWS_MAX + 1)}
    query |= {"prefix": prefix + begins, "marker": after}
    reply = await visit.objects("GET", name, query=query)
    rows = [_row(one, prefix) for one in reply.body or []]
    return await show(
        visit,
        "bucket.html",
        bucket=name,
        keeps=reply.headers.get("x-versions-enabled") == "True",
        prefix_in=prefix,
        begins=begins,
        site=visit.object_site,
        rows=rows[:ROWS_MAX],
        more=rows[ROWS_MAX - 1].name if len(rows) > ROWS_MAX else "",
        path=path_to(name, prefix),
        place=bucket_url(name),
    )


def _row(one: dict[str, Any], prefix: str) -> Row:
    if "subdir" in one:
        return Row(one["subdir"], one["subdir"].removeprefix(prefix))
    label = one["name"].removeprefix(prefix) or one["name"]  # what marks a folder has its name
    return Row(one["name"], label, one["bytes"], one["last_modified"])


def path_to(bucket: str, prefix: str) -> list[tuple[str, str]]:
    """The bucket, the nearest folders above a prefix, and itself: label and page. Pure."""
    steps: list[tuple[str, str]] = []
    folder = prefix[: prefix.rfind("/") + 1]
    while folder and len(steps) < FOLDERS_MAX:
        above = folder[: folder[:-1].rfind("/") + 1]
        steps.append((folder[len(above) : -1] or "/", bucket_url(bucket, folder)))
        folder = above
    return [(bucket, bucket_url(bucket)), *reversed(steps)]


def name_in(visit: PageRequest) -> str:
    """The object that a page is about. Raises NotFound."""
    names = [*visit.names("name"), visit.query.get("name", "")]
    if not names[0]:
        raise NotFound("NoPage", "No object is named.")
    return names[0]


async def object_detail(visit: PageRequest, link: str = "", life: str = "") -> Response:
    """All that is known of an object, and what can be done with it; of a deleted one, what is left of it."""
    bucket, name = visit.place["bucket"], name_in(visit)
    account, reachable = await _account(visit), is_reachable(name)
    headers, versions = await asyncio.gather(
        _head(visit, bucket, name), _versions(visit, account, bucket, name)
    )
    if headers is None and not versions.rows:
        raise NotFound("NoObject", f"{bucket} holds no object of this name.")
    facts = _facts(headers or {})
    if account is not None and headers is not None and versions.is_kept:
        facts |= await _kept_by(visit, Bucket(visit, account, bucket), name)
    meta = "x-object-meta-"
    own = {
        key.removeprefix(meta): value
        for key, value in (headers or {}).items()
        if key.startswith(meta)
    }
    preview = None
    if account is not None and headers is not None and reachable:
        preview = await _preview(visit, account, name, headers)
    folder = name[: name.rstrip("/").rfind("/") + 1]
    return await show(
        visit,
        "object.html",
        bucket=bucket,
        name=name,
        label=name.removeprefix(folder),
        path=path_to(bucket, folder),
        place=bucket_url(bucket),
        is_there=headers is not None,
        facts=facts,
        own=own,
        preview=preview,
        reachable=reachable,
        has_key=account is not None,
        lives=LIVES_S,
        link=link,
        life=life,
        versions=versions,
    )


class Preview(NamedTuple):
    """An object on its page: the element, and a link to it, the beginning of its text, or (`p`) why that is missing."""

    element: str
    content: str
    is_cut: bool = False


async def _preview(
    visit: PageRequest, account: Account, name: str, headers: dict[str, str]
) -> Preview | None:
    """None for a type that is not shown, and for what cannot be read with a key alone. Markup is shown as its source."""
    bucket, size = visit.place["bucket"], int(headers.get("content-length", 0))
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    element = next((one for one, kinds in ELEMENTS.items() if kinds.fullmatch(kind)), None)
    if element is None or not size:
        return None
    if element != "pre":
        judged = {"response-content-type": kind}  # whatever else its type says, or says by then
        return Preview(element, _link(visit, account, bucket, name, DOWNLOAD_S, judged))
    if "content-encoding" in headers:
        return None
    wanted = {"Range": f"bytes=0-{BEGINNING_BYTES - 1}"}
    try:
        found = await Bucket(visit, account, bucket).ask("GET", name, headers=wanted)
    except Refused:
        return None
    except Unavailable as error:  # the rest of the page is needed most then
        return Preview("p", f"Its text cannot be read now: {error.message}")
    return Preview(element, found.body.decode(errors="replace"), size > BEGINNING_BYTES)


async def _account(visit: PageRequest) -> Account | None:
    """The visitor's key; None for who has none and may make none, and can look all the same."""
    try:
        return await account_of(visit)
    except Refused as error:
        if error.code != "NoKey":
            raise
        return None


async def _versions(visit: PageRequest, account: Account | None, bucket: str, name: str) -> Page:
    if account is None:
        return Page([])
    return await of_object(Bucket(visit, account, bucket), name, visit.query.get("before", ""))


async def _head(visit: PageRequest, bucket: str, name: str) -> dict[str, str] | None:
    """What is told of an object; None when there is none."""
    try:
        return (await visit.objects("HEAD", bucket, name)).headers
    except NotFound:
        return None


def _facts(headers: dict[str, str]) -> dict[str, str]:
    """What a person may want to know of an object."""
    count = int(headers.get("content-length", 0))
    return {
        "Size": f"{count:,} byte{'s' * (count != 1)}",
        "Type": headers.get("content-type", ""),
        "Changed": headers.get("last-modified", ""),
        "ETag": headers.get("etag", "").strip('"'),
    }


async def _kept_by(visit: PageRequest, bucket: Bucket, name: str) -> dict[str, str]:
    """What keeps the newest version from being removed; nothing of one that only its own key opens."""
    try:
        told = (await bucket.ask("HEAD", name)).headers
    except Refused:
        return {}
    found = {}
    until = told.get("x-amz-object-lock-retain-until-date", "")
    if until > dt.datetime.fromtimestamp(visit.site.env.wall_us() / 1e6, dt.UTC).isoformat():
        found["Retained until"] = f"{until[:10]} ({told['x-amz-object-lock-mode'].lower()})"
    if told.get("x-amz-object-lock-legal-hold") == "ON":
        found["Legal hold"] = "on"
    return found


async def download(visit: PageRequest) -> Response:
    """Lead the browser to the object itself, or to one of its versions, to be saved as a file."""
    name = name_in(visit)
    file = quote(name.rstrip("/").rpartition("/")[2])
    saved = {"response-content-disposition": f"attachment; filename*=UTF-8''{file}"}
    if version_id := visit.query.get("id"):
        saved["versionId"] = version_id
    account = await account_of(visit)
    return login.led(_link(visit, account, visit.place["bucket"], name, DOWNLOAD_S, saved))


async def share(visit: PageRequest) -> Response:
    """A link by which anybody may read the object for a while."""
    life = visit.field("life")
    if life not in LIVES_S:
        raise Refused("BadLife", "A link lasts an hour, a day or a week.")
    account, name = await account_of(visit), name_in(visit)
    link = _link(visit, account, visit.place["bucket"], name, LIVES_S[life])
    return await object_detail(visit, link, life)


async def delete(visit: PageRequest) -> Response:
    """Ask once, naming what is meant; then delete objects, and folders with all below them: a thousand, and a page that goes on."""
    bucket, objects, folders = visit.place["bucket"], visit.names("object"), visit.names("folder")
    prefix = "".join(visit.names("prefix"))
    chosen = [("object", name) for name in objects] + [("folder", name) for name in folders]
    if not chosen:
        return login.led(bucket_url(bucket, prefix))
    told: dict[str, Any] = {
        "bucket": bucket,
        "prefix_in": prefix,
        "path": path_to(bucket, prefix),
        "place": bucket_url(bucket),
    }
    if visit.field("sure") != "yes":
        kept = await (await bucket_of(visit)).configuration("versioning")
        keeps = kept is not None and kept.at("Status") == "Enabled"
        return await show(
            visit, "delete.html", keeps=keeps, chosen=chosen, done=0, after="", **told
        )
    names, after = list(objects), "".join(visit.names("after"))
    while folders and (room := DELETED_AT_ONCE - len(names)) > 0:
        query = {"format": "json", "prefix": folders[0], "limit": str(room), "marker": after}
        listed = (await visit.objects("GET", bucket, query=query)).body or []
        names += [one["name"] for one in listed]
        folders, after = (folders, names[-1]) if len(listed) == room else (folders[1:], "")
    if names:
        await _delete_all(visit, bucket, names)
    if not folders:
        return login.led(bucket_url(bucket, prefix))
    before = visit.field("done")
    done = len(names) + (int(before) if re.fullmatch(r"[0-9]{1,12}", before) else 0)
    left = [("folder", name) for name in folders]
    return await show(
        visit, "delete.html", keeps=False, chosen=left, done=done, after=after, **told
    )


async def _delete_all(visit: PageRequest, bucket: str, names: list[str]) -> None:
    lines = "\n".join(f"{quote(bucket)}/{quote(name)}" for name in names)
    reply = await visit.objects(
        "POST",
        query={"bulk-delete": ""},
        headers={"Content-Type": "text/plain"},
        body=lines.encode(),
    )
    errors = reply.body["Errors"]
    if errors:
        name, reason = errors[0]
        more = f", and {len(errors) - 1} more" if len(errors) > 1 else ""
        raise Refused("NotDeleted", f"{unquote(name)} was not deleted ({reason}){more}.")


async def count_of(visit: PageRequest, bucket: str, prefix: str) -> str:
    """How many objects begin with a prefix, in words; not counted further than a thousand."""
    if not prefix:
        count = int((await visit.objects("HEAD", bucket)).headers["x-container-object-count"])
    else:
        query = {"format": "json", "prefix": prefix, "limit": str(COUNTED_MAX)}
        count = len((await visit.objects("GET", bucket, query=query)).body or [])
        if count == COUNTED_MAX:
            return f"more than {COUNTED_MAX - 1:,} objects"
    return f"{count:,} object{'s' * (count != 1)}"


# -- signing -------------------------------------------------------------------------------------


class PresignRequest(msgspec.Struct):
    """A request that a page's script is about to make to the object store."""

    method: str
    name: str
    query: dict[str, str] = {}


async def sign(visit: PageRequest) -> Response:
    """URLs for uploads from this page: JSON list of `PresignRequest` in, list of URLs out. Raises Refused."""
    try:
        raw = await visit.request.body.read_all(256 * 1024)
        wanted = msgspec.json.decode(raw, type=list[PresignRequest])
    except msgspec.MsgspecError as error:
        raise Refused("BadRequest", f"The list cannot be read: {error}") from None
    if len(wanted) > SIGNED_MAX or any(not _is_upload(one) for one in wanted):
        raise Refused("BadRequest", "Only uploads are signed here, a hundred at a time.")
    account, bucket = await account_of(visit), visit.place["bucket"]
    urls = [
        signed_url(
            account,
            one.method,
            visit.object_site,
            path_of(bucket, one.name),
            query=one.query | {FOR_ORIGIN: visit.request.site},
            life_s=PARTS_S if "uploadId" in one.query else DOWNLOAD_S,
            now_us=visit.site.env.wall_us(),
        )
        for one in wanted
    ]
    return Response(200, [("Content-Type", "application/json")], msgspec.json.encode(urls))


def _is_upload(one: PresignRequest) -> bool:
    """One of the `STEPS`."""
    return bool(one.name) and (one.method, " ".join(sorted(one.query))) in STEPS


def _link(
    visit: PageRequest,
    account: Account,
    bucket: str,
    name: str,
    life_s: int,
    query: dict[str, str] | None = None,
) -> str:
    return signed_url(
        account,
        "GET",
        visit.object_site,
        path_of(bucket, name),
        query=query or {},
        life_s=life_s,
        now_us=visit.site.env.wall_us(),
    )
