"""Page for a bucket's replication rules and progress, and for the project's targets."""

from __future__ import annotations

import json

from core.duration import duration
from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.s3_client import Bucket, Element, bucket_of, element
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message

ARN_PREFIX = "arn:aws:s3:::"
TARGETS = {"replicationTargets": ""}
# The secret key is not among them, so that no page shows it.
TARGET_FIELDS = ("url", "bucket", "access_key", "ca")


async def replication(context: PageRequest, message: str = "", failed_action: str = "") -> Response:
    """Render the page. `message` is an API error of the form `failed_action`."""
    bucket = await bucket_of(context)
    configuration = await bucket.configuration("replication")
    versioning = await bucket.configuration("versioning")
    report = (await bucket.service().request("GET", query=TARGETS | {"bucket": bucket.name})).json()
    names = (*TARGET_FIELDS, "name", "unencrypted", "destination", "prefix", "markers", "existing")
    return await show(
        context,
        "replication.html",
        400 if message else 200,
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        is_versioned=versioning is not None and versioning.text_at("Status") == "Enabled",
        rules=[_describe(rule) for rule in _rules(configuration)],
        destinations={
            name: row | {"lag": duration(row["lag_s"])}
            for name, row in report.get("destinations", {}).items()
        },
        failure=report.get("failure", ""),
        targets=report["targets"],
        form={name: context.field(name) if message else "" for name in names},
        message=message,
        about=failed_action,
    )


def _rules(configuration: Element | None) -> list[Element]:
    return configuration.find_all("Rule") if configuration else []


def _describe(rule: Element) -> dict[str, str]:
    filters = rule.find_all("Filter")
    scope = (filters[0].find_all("And") or filters)[0] if filters else rule
    prefix = scope.text_at("Prefix")
    parts = {
        f"prefix {prefix}" if prefix else "all keys": True,
        **{
            f"tag {tag.text_at('Key')}={tag.text_at('Value')}": True
            for tag in scope.find_all("Tag")
        },
        "delete markers": rule.text_at("DeleteMarkerReplication", "Status") != "Disabled",
        "existing objects": rule.text_at("ExistingObjectReplication", "Status") == "Enabled",
    }
    return {
        "id": rule.text_at("ID"),
        "destination": rule.text_at("Destination", "Bucket").removeprefix(ARN_PREFIX),
        "scope": ", ".join(part for part, applies in parts.items() if applies),
        "status": rule.text_at("Status"),
    }


async def change(context: PageRequest) -> Response:
    """Add or remove rules or targets, or retry the versions that have failed."""
    action, bucket = context.path_params["action"], await bucket_of(context)
    if action not in {"add", "remove", "retry", "add-target", "remove-target"}:
        raise NotFound("NoPage", "Unknown action.")
    try:
        if action == "add-target":
            target: dict[str, object] = {
                name: context.field(name).strip() for name in TARGET_FIELDS
            }
            target |= {
                "secret_key": context.field("secret_key"),
                "unencrypted": bool(context.field("unencrypted")),
            }
            query = TARGETS | {"id": context.field("name").strip()}
            await bucket.service().request("PUT", query=query, body=json.dumps(target).encode())
        elif action == "remove-target":
            for name in context.names("target"):
                await bucket.service().request("DELETE", query=TARGETS | {"id": name})
        else:
            await _store_rules(context, bucket, action)
    except Refused as error:
        return await replication(context, page_message(error), action)
    return login.redirect(f"{bucket_url(bucket.name)}/replication")


async def _store_rules(context: PageRequest, bucket: Bucket, action: str) -> None:
    def switch(name: str, field: str) -> Element:
        return element(name, element("Status", "Enabled" if context.field(field) else "Disabled"))

    configuration = await bucket.configuration("replication")
    removed = set(context.names("rule")) if action == "remove" else set()
    rules = [rule for rule in _rules(configuration) if rule.text_at("ID") not in removed]
    if action == "add":
        priority = 1 + max((int(rule.text_at("Priority") or 0) for rule in rules), default=0)
        new_rule = element(
            "Rule",
            element("Status", "Enabled"),
            element("Priority", str(priority)),
            element("Filter", element("Prefix", context.field("prefix"))),
            switch("DeleteMarkerReplication", "markers"),
            switch("ExistingObjectReplication", "existing"),
            element(
                "Destination", element("Bucket", ARN_PREFIX + context.field("destination").strip())
            ),
        )
        rules.append(new_rule)
    role = element("Role", configuration.text_at("Role") if configuration else "")
    await bucket.configure(
        "replication", element("ReplicationConfiguration", role, *rules) if rules else None
    )
