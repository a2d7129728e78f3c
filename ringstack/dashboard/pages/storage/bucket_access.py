"""Bucket access page: permission summary, public access controls, policy editor."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.login import list_projects
from ringstack.dashboard.pages.storage import permissions
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.folders import describe_count
from ringstack.dashboard.pages.storage.permissions import ARN, AccessSettings, escape_pattern
from ringstack.dashboard.pages.storage.s3_client import Bucket, Element, bucket_of, element, parse
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PageRequest

BLOCK_SETTINGS = (
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
)
ENFORCED = "BucketOwnerEnforced"
TEMPLATES = {
    "public": "Public read",
    "readers": "Read access for another project",
    "inbox": "Write-only access for another project",
}


async def bucket_access(
    context: PageRequest, text: str | None = None, message: str = ""
) -> Response:
    """Render a bucket's effective permissions.

    `text` is a rejected policy to show again, and `message` is the reason for the rejection.
    """
    bucket = await bucket_of(context)
    policy, acl, block, ownership, container, projects = await asyncio.gather(
        _policy(bucket),
        bucket.request("GET", query={"acl": ""}),
        bucket.configuration("publicAccessBlock"),
        bucket.configuration("ownershipControls"),
        context.objects("HEAD", bucket.name),
        list_projects(context, context.session),
    )
    block_settings = (
        frozenset(part.name for part in block.children if part.text == "true")
        if block
        else frozenset()
    )
    swift_acls = (
        container.headers.get("x-container-read", ""),
        container.headers.get("x-container-write", ""),
    )
    rules = AccessSettings(policy, _grants(parse(acl.body)), *swift_acls, block_settings)
    names = {project["id"]: project["name"] for project in projects}
    lines = permissions.list_permissions(rules, bucket.name, names)
    try:
        drafted = "" if text is not None else _draft_policy(context, bucket.name, policy, names)
    except Refused as error:
        drafted, message = "", error.message
    return await show(
        context,
        "bucket-access.html",
        400 if message else 200,
        projects=projects,
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        lines=lines,
        summary=permissions.summary(lines, context.session.project_name),
        is_blocked=block_settings == frozenset(BLOCK_SETTINGS),
        refuses_public="BlockPublicPolicy" in block_settings,
        has_lists=ownership is None or ownership.text_at("Rule", "ObjectOwnership") != ENFORCED,
        ignores_lists="IgnorePublicAcls" in block_settings,
        policy=text if text is not None else drafted or policy,
        is_drafted=bool(drafted),
        message=message,
        templates=TEMPLATES,
    )


async def _policy(bucket: Bucket) -> str:
    """Return the bucket policy as a string, or "" if there is none."""
    try:
        return (await bucket.request("GET", query={"policy": ""})).body.decode()
    except NotFound as error:
        if error.code != "NoSuchBucketPolicy":
            raise
        return ""


def _grants(acl: Element) -> list[tuple[str, str]]:
    """Return an ACL's (grantee, permission) pairs, excluding the owner."""
    owner = acl.text_at("Owner", "ID")
    listed = acl.find_all("AccessControlList")
    grants = []
    for grant in listed[0].find_all("Grant") if listed else ():
        grantee = (
            grant.text_at("Grantee", "ID") or grant.text_at("Grantee", "URI").rpartition("/")[2]
        )
        if grantee != owner:
            grants.append((grantee, grant.text_at("Permission")))
    return grants


def _draft_policy(context: PageRequest, bucket: str, policy: str, names: dict[str, str]) -> str:
    """Return a draft policy with the selected template's statement added.

    Return "" if no template is selected.

    Raises:
        Refused: The project field is missing or does not suit the template.
    """
    template, prefix = context.query.get("template", ""), context.query.get("below", "")
    if template not in TEMPLATES:
        return ""
    if template == "public":
        if context.query.get("project", "").strip():
            text = (
                "This template makes the bucket public. To give access to one project only, "
                "choose another template. Otherwise, clear the project."
            )
            raise Refused("UnusedProject", text)
        return permissions.with_statement(policy, permissions.public_read(bucket, prefix))
    name_or_id = context.query.get("project", "").strip()
    project = next(
        (project_id for project_id, name in names.items() if name == name_or_id), name_or_id
    )
    if not project:
        raise Refused("NoProject", "Enter the other project's ID, or its name if you are a member.")
    objects = f"{ARN}{bucket}/{escape_pattern(prefix)}*"
    allowed: dict[str, Any] = {"Effect": "Allow", "Principal": {"AWS": project}}
    if template == "inbox":
        allowed |= {"Action": "s3:PutObject", "Resource": objects}
    else:
        allowed |= {
            "Action": ["s3:GetObject", "s3:ListBucket"],
            "Resource": [f"{ARN}{bucket}", objects],
        }
    return permissions.with_statement(policy, allowed)


# -- Actions --------------------------------------------------------------------------------------


async def change(context: PageRequest) -> Response:
    """Handle a change to the policy, public access block or object ownership."""
    actions = {
        "open": _make_public,
        "close": _remove_statement,
        "block": _block,
        "unblock": _unblock,
        "own": _set_object_ownership,
    }
    name, bucket = context.path_params["action"], await bucket_of(context)
    if name == "policy":
        return await _save_policy(context, bucket)
    action = actions.get(name)
    if action is None:
        raise NotFound("NoPage", "Unknown action.")
    confirmation = await action(context, bucket)
    return confirmation or login.redirect(f"{bucket_url(bucket.name)}/access")


async def _save_policy(context: PageRequest, bucket: Bucket) -> Response:
    """Save the policy, or show the API's validation error with its line number."""
    text = context.field("policy").replace("\r\n", "\n")
    try:
        await _put_policy(bucket, text if text.strip() else "")
    except Refused as error:
        return await bucket_access(
            context, text, error.message + error_line_suffix(text, error.message)
        )
    return login.redirect(f"{bucket_url(bucket.name)}/access")


async def _put_policy(bucket: Bucket, policy: str) -> None:
    await bucket.request("PUT" if policy else "DELETE", query={"policy": ""}, body=policy.encode())


def error_line_suffix(text: str, message: str) -> str:
    """Return a suffix such as " (line 3)" that locates an error in the policy `text`.

    A JSON syntax error has its own line number. Otherwise, the API's `message` is assumed to end
    with a colon and the offending value, and `text` is searched for that value. Return "" if the
    error cannot be located.
    """
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        return f" (line {error.lineno}: {error.msg})"
    except (ValueError, RecursionError):
        return ""
    bad_value = message.rpartition(": ")[2]
    position = text.find(f'"{bad_value}"')
    return f" (line {text.count(chr(10), 0, position) + 1})" if position >= 0 else ""


async def _make_public(context: PageRequest, bucket: Bucket) -> Response | None:
    """Make a prefix publicly readable, after a confirmation with the object count."""
    prefix = context.field("below")
    if context.field("sure") != "yes":
        count = await describe_count(context, bucket.name, prefix)
        description = (
            f"objects with the prefix “{prefix}”" if prefix else f"all objects in {bucket.name}"
        )
        return await confirm(
            context,
            f"Allow public read access to {description}?",
            f"This affects {count} and all objects added later. They will be readable "
            "without authentication, "
            "and downloaded copies cannot be revoked.",
            "Make public",
            f"{bucket_url(bucket.name)}/access",
        )
    await bucket.register_name()
    policy = await _policy(bucket)
    await _put_policy(
        bucket, permissions.with_statement(policy, permissions.public_read(bucket.name, prefix))
    )
    return None


async def _remove_statement(context: PageRequest, bucket: Bucket) -> None:
    """Remove one statement from the policy."""
    policy = await _policy(bucket)
    if policy:
        await _put_policy(bucket, permissions.without_statement(policy, context.field("statement")))


async def _block(context: PageRequest, bucket: Bucket) -> None:
    """Enable all public access block settings, covering policies, S3 and Swift ACLs."""
    del context
    block_settings = (element(name, "true") for name in BLOCK_SETTINGS)
    await bucket.configure(
        "publicAccessBlock", element("PublicAccessBlockConfiguration", *block_settings)
    )


async def _unblock(context: PageRequest, bucket: Bucket) -> Response | None:
    if context.field("sure") != "yes":
        return await confirm(
            context,
            f"Allow public access to {bucket.name} again?",
            "Public grants in the bucket policy and ACLs take effect again immediately.",
            "Allow public access",
            f"{bucket_url(bucket.name)}/access",
        )
    await bucket.configure("publicAccessBlock", None)
    return None


async def _set_object_ownership(context: PageRequest, bucket: Bucket) -> None:
    """Enable or disable ACLs through the bucket's object ownership setting."""
    setting = "ObjectWriter" if context.field("lists") else ENFORCED
    rule = element("Rule", element("ObjectOwnership", setting))
    await bucket.configure("ownershipControls", element("OwnershipControls", rule))
