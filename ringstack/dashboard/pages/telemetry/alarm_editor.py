"""The forms that create and edit an alarm."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

from core.errors import Refused
from core.http.message import Response
from core.telemetry import alarm_text
from ringstack.dashboard import login
from ringstack.dashboard.pages.telemetry import alarm_form
from ringstack.dashboard.pages.telemetry.alarm_form import Alarm, AlarmForm, rule_of
from ringstack.dashboard.pages.telemetry.alarm_metrics import METRICS, Target, choice_of, rule_for
from ringstack.dashboard.pages.telemetry.alarm_resources import list_targets, resource_names
from ringstack.dashboard.pages.telemetry.alarms import SERVICE, api_path, call_api, page_url
from ringstack.dashboard.render import shell, show
from ringstack.dashboard.request_context import PageRequest, page_message

DEFAULT_MINUTES, DEFAULT_THRESHOLD = 5, 80
CHANGED_MEANWHILE = (
    "The alarm was changed after you opened this form. Save again to replace those changes with "
    "the values below, or cancel to see them."
)


class _Editable(NamedTuple):
    """A stored alarm with its form. `kind` is "" if the form cannot express the alarm's metric."""

    alarm: Alarm
    form: AlarmForm
    kind: str
    targets: dict[str, Target]


def _submitted(context: PageRequest) -> AlarmForm:
    fields: dict[str, Any] = {name: context.field(name) for name in AlarmForm._fields}
    return AlarmForm(**fields | {"url": tuple(url.strip() for url in context.form.get("url", ()))})


def _reason(error: Refused) -> str:
    """Return the message for a rejected form, or raise the error if the session has ended."""
    return (
        page_message(error)
        .removeprefix(f"{SERVICE} returned 400: ")
        .replace("Unsupported action ", "Cannot notify ", 1)
    )


async def _has_mail(context: PageRequest) -> bool:
    capabilities = await call_api(context, "GET", "/capabilities")
    return bool(capabilities["api"].get("alarms:actions:mailto"))


def _kind(context: PageRequest) -> str:
    """Return the kind of resource, from the form, the tab or a preselected resource."""
    offered = [kind for kind in METRICS if context.session.offers(f"{kind}s")]
    requested = context.field("kind") or context.query.get("kind", "")
    candidates = (requested, *(kind for kind in offered if kind in context.query), *offered)
    return next((kind for kind in candidates if kind in offered), "server")


def create_commands(context: PageRequest, kind: str, action: str) -> dict[str, str]:
    """Return the command for each metric, with a placeholder for each field of the form."""
    resource = f"{context.session.project_id}_<BUCKET>" if kind == "bucket" else f"<{kind.upper()}>"
    commands = {}
    for name, metric in METRICS[kind].items():
        alarm_type, rule = rule_for(kind, name, Target("", resource, "<SERVER>-<DEVICE>"))
        # A placeholder stops the shell only outside of quotes.
        query = shell(rule.get("query", "")).replace("<", "'<").replace(">", ">'")
        selection = f"--query {query}" if "query" in rule else f"--resource-id {resource}"
        lines = (
            "openstack alarm create --name <NAME>",
            f"--type {alarm_type}",
            f"--resource-type {metric.resource_type}",
            selection,
            f"--metric {name}",
            f"--aggregation-method {metric.aggregation}",
            f"--granularity {metric.granularity_s} --evaluation-periods <PERIODS>",
            "--comparison-operator <OPERATOR> --threshold <THRESHOLD>",
            f"--alarm-action {action}",
        )
        note = f"\n# 1 {metric.unit} is a threshold of {metric.scale}." * (metric.scale != 1)
        commands[metric.label] = " \\\n  ".join(lines) + note
    return commands


async def new_alarm(context: PageRequest, message: str = "") -> Response:
    """Render the form for a new alarm. `?server=`, `?volume=` or `?bucket=` selects a resource."""
    kind = _kind(context)
    form = _submitted(context)
    if not message:
        form = AlarmForm(
            resource=context.query.get(kind, ""),
            comparison="gt",
            threshold=str(DEFAULT_THRESHOLD) if kind == "server" else "",
            minutes=str(DEFAULT_MINUTES),
            severity="low",
        )
    targets, has_mail = await asyncio.gather(
        list_targets(context, kind, form.resource), _has_mail(context)
    )
    return await show(
        context,
        "new-alarm.html",
        400 if message else 200,
        form=form,
        kind=kind,
        metrics=METRICS,
        targets=targets,
        comparisons=alarm_text.COMPARISONS,
        has_mail=has_mail,
        commands=create_commands(context, kind, "mailto:<ADDRESS>" if has_mail else "<URL>"),
        message=message,
    )


async def create_alarm(context: PageRequest) -> Response:
    """Create a threshold alarm on a metric of a server, volume or bucket."""
    kind, form = _kind(context), _submitted(context)
    targets = await list_targets(context, kind, form.resource)
    try:
        alarm = await call_api(context, "POST", "/alarms", alarm_form.created(form, kind, targets))
    except Refused as error:
        return await new_alarm(context, _reason(error))
    return login.redirect(page_url(alarm["alarm_id"]))


async def _load(context: PageRequest) -> _Editable:
    alarm = await call_api(context, "GET", api_path(context.path_params["alarm"]))
    choice = choice_of(alarm["type"], rule_of(alarm))
    if choice is not None and alarm["project_id"] == context.session.project_id:
        targets = await list_targets(context, choice.kind, choice.target_key({}))
        if key := choice.target_key(targets):
            targets.setdefault(key, Target(f"(missing {choice.kind})", choice.resource))
            return _Editable(alarm, alarm_form.form_of(alarm, choice, key), choice.kind, targets)
    return _Editable(alarm, alarm_form.form_of(alarm, None, ""), "", {})


async def _show_editor(context: PageRequest, editable: _Editable, message: str = "") -> Response:
    alarm, rule = editable.alarm, rule_of(editable.alarm)
    names, has_mail = await asyncio.gather(
        resource_names(context, [] if editable.kind else [rule]), _has_mail(context)
    )
    return await show(
        context,
        "edit-alarm.html",
        400 if message else 200,
        alarm=alarm,
        rule=rule,
        form=_submitted(context) if message else editable.form,
        kind=editable.kind,
        metrics=METRICS,
        targets=editable.targets,
        comparisons=alarm_text.COMPARISONS,
        has_mail=has_mail or bool(editable.form.email),
        condition=alarm_text.sentence(alarm["type"], rule, names),
        threshold=alarm_text.format_value(rule, rule.get("threshold", 0), digits=6),
        hidden_actions=[
            alarm_form.describe_action(action) for action in alarm_form.hidden_actions(alarm)
        ],
        message=message,
    )


async def edit_alarm(context: PageRequest) -> Response:
    """Render the form of an existing alarm of any type."""
    return await _show_editor(context, await _load(context))


async def update_alarm(context: PageRequest) -> Response:
    """Apply the changed fields, unless another client has changed the alarm meanwhile."""
    alarm, form, kind, targets = editable = await _load(context)
    if context.field("version") != alarm["timestamp"]:
        return await _show_editor(context, editable, CHANGED_MEANWHILE)
    if kind != context.field("kind"):  # The threshold field now has another unit.
        raise Refused("OtherForm", "The volume was attached or detached. Edit the alarm again.")
    try:
        body = alarm_form.edited(alarm, form, _submitted(context), kind, targets)
        await call_api(context, "PUT", api_path(alarm["alarm_id"]), body)
    except Refused as error:
        return await _show_editor(context, editable, _reason(error))
    return login.redirect(page_url(alarm["alarm_id"]))
