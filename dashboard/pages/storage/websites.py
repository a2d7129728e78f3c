"""A bucket on the web: as a site of its own, and for pages of other sites (CORS)."""

from __future__ import annotations

import asyncio
import json
from urllib.parse import urlsplit

from core.errors import NotFound, Refused
from core.http.message import Response
from dashboard import login
from dashboard.pages.storage.buckets import bucket_url
from dashboard.pages.storage.s3_client import Bucket, Element, bucket_of, element, parse
from dashboard.render import show
from dashboard.request_context import PageRequest

CHANGES = ("PUT", "POST", "DELETE")


async def website(visit: PageRequest, message: str = "", about: str = "") -> Response:
    """What is set now; `message` says what the API has against a form, `about` which."""
    bucket = await bucket_of(visit)
    site, cors = await asyncio.gather(bucket.configuration("website"), bucket.configuration("cors"))
    is_open = site is None or await _is_open(visit, bucket)
    form = visit.field if message else lambda _: ""
    return await show(
        visit,
        "website.html",
        400 if message else 200,
        bucket=bucket.name,
        place=bucket_url(bucket.name),
        address=address_of(visit, bucket.name),
        is_site=site is not None,
        is_open=is_open,
        index=form("index") or (site.at("IndexDocument", "Suffix") if site else ""),
        error=form("error") or (site.at("ErrorDocument", "Key") if site else ""),
        redirects=_redirects(site) if site else "",
        rules=[_told(one) for one in cors.all("CORSRule")] if cors else [],
        origin=form("origin"),
        message=message,
        about=about,
        example=json.dumps(
            {
                "CORSRules": [
                    {
                        "AllowedOrigins": ["https://app.example.org"],
                        "AllowedMethods": ["GET", "HEAD"],
                    }
                ]
            }
        ),
    )


async def _is_open(visit: PageRequest, bucket: Bucket) -> bool:
    """Whether the policy or the container's list opens anything to everybody."""
    container = await visit.objects("HEAD", bucket.name)
    if ".r:" in container.headers.get("x-container-read", ""):
        return True
    try:
        status = parse((await bucket.ask("GET", query={"policyStatus": ""})).body)
    except NotFound:
        return False
    return status.at("IsPublic").lower() == "true"


def address_of(visit: PageRequest, bucket: str) -> str:
    """Where the website is: below the public address of the object store, or on this machine."""
    place = urlsplit(visit.site.object_url or f"http://localhost:{visit.site.object_port}")
    port = f":{place.port}" if place.port else ""
    return f"{place.scheme}://{bucket}.s3-website.{place.hostname}{port}/"


def _redirects(site: Element) -> str:
    """What of a website the form has no field for, in words. Pure."""
    if host := site.at("RedirectAllRequestsTo", "HostName"):
        return f"Everything is redirected to {host}."
    rules = sum(len(one.parts) for one in site.all("RoutingRules"))
    return (
        f"{rules} routing rule{'s' * (rules != 1)} of yours stay{'s' * (rules == 1)}."
        if rules
        else ""
    )


def _told(rule: Element) -> tuple[str, str]:
    """Which pages, and what they may do. Pure."""
    origins = ", ".join(one.text for one in rule.all("AllowedOrigin"))
    return "any site" if origins == "*" else origins, ", ".join(
        one.text for one in rule.all("AllowedMethod")
    )


async def change(visit: PageRequest) -> Response:
    """Serve the bucket as a website or no longer, let pages of a site use it or no longer."""
    actions = {"serve": _serve, "end": _end, "allow": _allow, "forbid": _forbid}
    name = visit.place["action"]
    if name not in actions:
        raise NotFound("NoPage", "There is no such action.")
    try:
        await actions[name](visit)
    except Refused as error:
        if error.code == "LogIn":
            raise
        return await website(visit, error.message, name)
    return login.led(f"{bucket_url(visit.place['bucket'])}/website")


async def _serve(visit: PageRequest) -> None:
    """Its index and its page for errors; routing rules stay, a redirection of everything ends."""
    bucket = await bucket_of(visit)
    await bucket.claim()
    site = await bucket.configuration("website")
    parts = [element("IndexDocument", element("Suffix", visit.field("index").strip()))]
    if error := visit.field("error").strip():
        parts.append(element("ErrorDocument", element("Key", error)))
    parts += site.all("RoutingRules") if site else []
    await bucket.configure("website", element("WebsiteConfiguration", *parts))


async def _end(visit: PageRequest) -> None:
    await (await bucket_of(visit)).configure("website", None)


async def _allow(visit: PageRequest) -> None:
    """One more rule, for pages of one origin."""
    bucket = await bucket_of(visit)
    cors = await bucket.configuration("cors")
    methods = ("GET", "HEAD", *(CHANGES if visit.field("changes") else ()))
    rule = element(
        "CORSRule",
        element("AllowedOrigin", visit.field("origin").strip().rstrip("/")),
        *(element("AllowedMethod", one) for one in methods),
        element("AllowedHeader", "*"),
        element("ExposeHeader", "ETag"),
    )
    held = cors.all("CORSRule") if cors else []
    await bucket.configure("cors", element("CORSConfiguration", *held, rule))


async def _forbid(visit: PageRequest) -> None:
    """Take away the rules of these origins, with the methods that were shown."""
    bucket = await bucket_of(visit)
    cors, ended = await bucket.configuration("cors"), set(visit.names("rule"))
    held = cors.all("CORSRule") if cors else []
    left = [one for one in held if " may ".join(_told(one)) not in ended]
    await bucket.configure("cors", element("CORSConfiguration", *left) if left else None)
