"""Page for a bucket's static website and CORS configuration."""

from __future__ import annotations

import asyncio
from urllib.parse import urlsplit

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.s3_client import Bucket, Element, bucket_of, element, parse
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message

WRITE_METHODS = ("PUT", "POST", "DELETE")


async def website(context: PageRequest, message: str = "", failed_action: str = "") -> Response:
    """Render the website and CORS settings.

    `message` is an API error, and `failed_action` names the form that caused it.
    """
    bucket = await bucket_of(context)
    website_config, cors = await asyncio.gather(
        bucket.configuration("website"), bucket.configuration("cors")
    )
    is_open = website_config is None or await _is_public(context, bucket)
    form = context.field if message else lambda _: ""
    return await show(
        context,
        "website.html",
        400 if message else 200,
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        address=website_url(context, bucket.name),
        is_site=website_config is not None,
        is_open=is_open,
        index=form("index")
        or (website_config.text_at("IndexDocument", "Suffix") if website_config else ""),
        error=form("error")
        or (website_config.text_at("ErrorDocument", "Key") if website_config else ""),
        redirects=_redirects(website_config) if website_config else "",
        rules=[_describe_cors_rule(rule) for rule in cors.find_all("CORSRule")] if cors else [],
        origin=form("origin"),
        message=message,
        about=failed_action,
    )


async def _is_public(context: PageRequest, bucket: Bucket) -> bool:
    """Return True if the bucket policy or the container ACL grants public access."""
    container = await context.objects("HEAD", bucket.name)
    if ".r:" in container.headers.get("x-container-read", ""):
        return True
    try:
        status = parse((await bucket.request("GET", query={"policyStatus": ""})).body)
    except NotFound:
        return False
    return status.text_at("IsPublic").lower() == "true"


def website_url(context: PageRequest, bucket: str) -> str:
    """Return the website's URL, under the store's public address or localhost."""
    store_url = urlsplit(
        context.console.object_url or f"http://localhost:{context.console.object_port}"
    )
    port = f":{store_url.port}" if store_url.port else ""
    return f"{store_url.scheme}://{bucket}.s3-website.{store_url.hostname}{port}/"


def _redirects(website_config: Element) -> str:
    """Describe the redirect settings that the form has no field for."""
    if host := website_config.text_at("RedirectAllRequestsTo", "HostName"):
        return f"All requests are redirected to {host}."
    rules = sum(
        len(routing_rules.children) for routing_rules in website_config.find_all("RoutingRules")
    )
    return (
        f"{rules} existing routing rule{'s' * (rules != 1)} remain{'s' * (rules == 1)}."
        if rules
        else ""
    )


def _describe_cors_rule(rule: Element) -> tuple[str, str]:
    """Return a CORS rule's allowed origins and methods for display."""
    origins = ", ".join(origin.text for origin in rule.find_all("AllowedOrigin"))
    return "any origin" if origins == "*" else origins, ", ".join(
        method.text for method in rule.find_all("AllowedMethod")
    )


async def change(context: PageRequest) -> Response:
    """Enable or disable the website, or add or remove CORS rules."""
    actions = {
        "serve": _enable_website,
        "end": _disable_website,
        "allow": _add_cors_rule,
        "forbid": _remove_cors_rules,
    }
    name = context.path_params["action"]
    if name not in actions:
        raise NotFound("NoPage", "Unknown action.")
    try:
        await actions[name](context)
    except Refused as error:
        return await website(context, page_message(error), name)
    return login.redirect(f"{bucket_url(context.path_params['bucket'])}/website")


async def _enable_website(context: PageRequest) -> None:
    """Set the index and error documents.

    Routing rules are kept, and a redirect of all requests is removed.
    """
    bucket = await bucket_of(context)
    await bucket.register_name()
    website_config = await bucket.configuration("website")
    parts = [element("IndexDocument", element("Suffix", context.field("index").strip()))]
    if error := context.field("error").strip():
        parts.append(element("ErrorDocument", element("Key", error)))
    parts += website_config.find_all("RoutingRules") if website_config else []
    await bucket.configure("website", element("WebsiteConfiguration", *parts))


async def _disable_website(context: PageRequest) -> None:
    await (await bucket_of(context)).configure("website", None)


async def _add_cors_rule(context: PageRequest) -> None:
    """Add a CORS rule for one origin."""
    bucket = await bucket_of(context)
    cors = await bucket.configuration("cors")
    methods = ("GET", "HEAD", *(WRITE_METHODS if context.field("changes") else ()))
    rule = element(
        "CORSRule",
        element("AllowedOrigin", context.field("origin").strip().rstrip("/")),
        *(element("AllowedMethod", method) for method in methods),
        element("AllowedHeader", "*"),
        element("ExposeHeader", "ETag"),
    )
    existing_rules = cors.find_all("CORSRule") if cors else []
    await bucket.configure("cors", element("CORSConfiguration", *existing_rules, rule))


async def _remove_cors_rules(context: PageRequest) -> None:
    """Remove the CORS rules whose displayed origins and methods were selected."""
    bucket = await bucket_of(context)
    cors, selected = await bucket.configuration("cors"), set(context.names("rule"))
    existing_rules = cors.find_all("CORSRule") if cors else []
    remaining = [
        rule for rule in existing_rules if " may ".join(_describe_cors_rule(rule)) not in selected
    ]
    await bucket.configure("cors", element("CORSConfiguration", *remaining) if remaining else None)
