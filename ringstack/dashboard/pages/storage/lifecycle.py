"""Bucket lifecycle page: rules that expire or transition objects and uploads.

The page only adds and removes rules. Rules set by other clients are preserved, including settings
that the form has no field for.
"""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any, NamedTuple

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.storage.bucket_paths import bucket_url
from ringstack.dashboard.pages.storage.folders import describe_count
from ringstack.dashboard.pages.storage.s3_client import Element, bucket_of, element
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PageRequest, page_message

FIELDS = ("below", "days", "old_days", "newest", "uploads")
NUMBER_LABELS = {
    "days": "the days until objects expire",
    "old_days": "the days until noncurrent versions expire",
    "newest": "the noncurrent versions to retain",
    "uploads": "the days until incomplete uploads are aborted",
}
# Elements that the `aws` CLI represents as integers.
CLI_INTEGERS = re.compile(r"(Noncurrent)?Days.*|NewerNoncurrentVersions|ObjectSize.+")


class Rule(NamedTuple):
    """Lifecycle rule described for display."""

    id: str
    scope: str
    actions: list[str]
    is_on: bool


async def lifecycle(context: PageRequest, message: str = "") -> Response:
    """Render the rules and the form to add one, keeping its values after an error."""
    bucket = await bucket_of(context)
    config, versioning = await asyncio.gather(
        bucket.configuration("lifecycle"), bucket.configuration("versioning")
    )
    is_preview = context.read_preview()
    form = {name: context.field(name).strip() for name in FIELDS}
    rules = config.find_all("Rule") if config else []
    return await show(
        context,
        "lifecycle.html",
        400 if message else 200,
        bucket=bucket.name,
        resource_url=bucket_url(bucket.name),
        rules=[describe_rule(rule) for rule in rules],
        keeps_versions=bool(versioning and versioning.text_at("Status")),
        form=form,
        message=message,
        configuration=cli_configuration(rules, form) if is_preview else "",
    )


async def change(context: PageRequest) -> Response:
    """Add a lifecycle rule or remove the selected ones."""
    bucket, action = await bucket_of(context), context.path_params["action"]
    config = await bucket.configuration("lifecycle")
    rules = list(config.find_all("Rule")) if config else []
    if action == "add":
        try:
            form = {name: context.field(name).strip() for name in FIELDS}
            rules.append(new_rule(form))
            if form["days"] and context.field("sure") != "yes":
                return await _confirm_expiration(context, bucket.name, form)
            await bucket.configure("lifecycle", element("LifecycleConfiguration", *rules))
        except Refused as error:
            return await lifecycle(context, page_message(error))
    elif action == "remove":
        removed_ids = set(context.names("rule"))
        remaining = [rule for rule in rules if rule.text_at("ID") not in removed_ids]
        new_config = element("LifecycleConfiguration", *remaining) if remaining else None
        await bucket.configure("lifecycle", new_config)
    else:
        raise NotFound("NoPage", "Unknown action.")
    return login.redirect(f"{bucket_url(bucket.name)}/lifecycle")


async def _confirm_expiration(context: PageRequest, bucket: str, form: dict[str, str]) -> Response:
    """Confirm an expiration rule, showing how many objects it may delete."""
    prefix, days = form["below"], _days(form["days"])
    return await confirm(
        context,
        f"Expire {f'objects with the prefix “{prefix}”' if prefix else f'all objects in {bucket}'} "
        f"after {days}?",
        f"This affects about {await describe_count(context, bucket, prefix)}. Objects already past "
        "this age expire within a day.",
        "Add rule",
        f"{bucket_url(bucket)}/lifecycle",
    )


# -- Rules ----------------------------------------------------------------------------------------


def new_rule(form: dict[str, str]) -> Element:
    """Build a lifecycle rule from the form, or raise Refused if it is invalid."""
    for name, label in NUMBER_LABELS.items():
        if re.fullmatch(r"([1-9][0-9]{0,8})?", form[name]) is None:
            raise Refused("NoNumber", f"Enter a positive integer for {label}.")
    parts = [element("Filter", element("Prefix", form["below"])), element("Status", "Enabled")]
    noncurrent = []
    if form["days"]:
        parts.append(element("Expiration", element("Days", form["days"])))
    if form["old_days"]:
        noncurrent = [element("NoncurrentDays", form["old_days"])]
        if form["newest"]:
            noncurrent.append(element("NewerNoncurrentVersions", form["newest"]))
        parts.append(element("NoncurrentVersionExpiration", *noncurrent))
        if not form["days"]:  # Also remove delete markers that have no versions left.
            delete_markers = element("ExpiredObjectDeleteMarker", "true")
            parts.append(element("Expiration", delete_markers))
    elif form["newest"]:
        raise Refused("NoDays", f"Also enter {NUMBER_LABELS['old_days']}.")
    if form["uploads"]:
        days = element("DaysAfterInitiation", form["uploads"])
        parts.append(element("AbortIncompleteMultipartUpload", days))
    if len(parts) == 2:
        raise Refused("NoAction", "Enter the number of days for at least one action.")
    return element("Rule", *parts)


def cli_configuration(rules: list[Element], form: dict[str, str]) -> str:
    """Return `rules` and the form's rule as JSON for the `aws` CLI, or "" for an invalid form."""
    try:
        return json.dumps({"Rules": [_cli_value(rule) for rule in (*rules, new_rule(form))]})
    except Refused:
        return ""


def _cli_value(source: Element) -> Any:
    if CLI_INTEGERS.fullmatch(source.name):
        return int(source.text)
    if source.name == "ExpiredObjectDeleteMarker":
        return source.text == "true"
    if not source.children and source.name not in {"Filter", "And"}:
        return source.text
    fields: dict[str, Any] = {}
    for child in source.children:
        if child.name.endswith("Transition") or (source.name, child.name) == ("And", "Tag"):
            fields.setdefault(f"{child.name}s", []).append(_cli_value(child))
        else:
            fields[child.name] = _cli_value(child)
    return fields


def describe_rule(rule: Element) -> Rule:
    """Describe a lifecycle rule for display."""
    actions = []
    if days := rule.text_at("Expiration", "Days"):
        actions.append(f"objects expire after {_days(days)}")
    if date := rule.text_at("Expiration", "Date"):
        actions.append(f"objects expire on {date[:10]}")
    if rule.text_at("Expiration", "ExpiredObjectDeleteMarker") == "true":
        actions.append("expired delete markers are removed")
    if days := rule.text_at("NoncurrentVersionExpiration", "NoncurrentDays"):
        newest = rule.text_at("NoncurrentVersionExpiration", "NewerNoncurrentVersions")
        exception = f", except the newest {newest}" if newest else ""
        actions.append(f"noncurrent versions expire after {_days(days)}{exception}")
    for transition in rule.find_all("Transition"):
        when = (
            f"on {transition.text_at('Date')[:10]}"
            if transition.text_at("Date")
            else f"after {_days(transition.text_at('Days'))}"
        )
        actions.append(f"objects transition to {transition.text_at('StorageClass')} {when}")
    for transition in rule.find_all("NoncurrentVersionTransition"):
        newest = transition.text_at("NewerNoncurrentVersions")
        exception = f", except the newest {newest}" if newest else ""
        days = _days(transition.text_at("NoncurrentDays"))
        actions.append(
            f"noncurrent versions transition to {transition.text_at('StorageClass')} after "
            f"{days}{exception}"
        )
    if days := rule.text_at("AbortIncompleteMultipartUpload", "DaysAfterInitiation"):
        actions.append(f"incomplete uploads are aborted after {_days(days)}")
    return Rule(
        rule.text_at("ID"), _describe_filter(rule), actions, rule.text_at("Status") == "Enabled"
    )


def _days(text: str) -> str:
    return f"{text} day{'s' * (text != '1')}"


def _describe_filter(rule: Element) -> str:
    """Describe the objects that a rule's filter selects."""
    filters = rule.find_all("Filter")
    conjunction = filters[0].find_all("And") if filters else []
    source = conjunction[0] if conjunction else filters[0] if filters else rule
    conditions = []
    if prefix := source.text_at("Prefix"):
        conditions.append(f"begins with “{prefix}”")
    conditions += [
        f"has the tag {tag.text_at('Key')}={tag.text_at('Value')}" for tag in source.find_all("Tag")
    ]
    if minimum := source.text_at("ObjectSizeGreaterThan"):
        conditions.append(f"is larger than {int(minimum):,} bytes")
    if maximum := source.text_at("ObjectSizeLessThan"):
        conditions.append(f"is smaller than {int(maximum):,} bytes")
    return f"Each object that {' and '.join(conditions)}" if conditions else "All objects"
