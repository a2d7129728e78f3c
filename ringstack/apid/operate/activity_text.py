"""Readable summaries of audit events, such as "Deleted server web". Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

Event = Mapping[str, Any]

CREATED_MAX = 3  # Number of created resources that a summary names.
GENERATED_ID = re.compile(r"[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# The API's prefix, its version, the caller's project and the name of an extension.
PATH_PREFIX = re.compile(r"/[^/]*(/v[0-9.]+)?(/[0-9a-f]{32}(?=/))?(/OS-[A-Z0-9-]+|/lbaas)?/?")
CONSOLE_LOGINS = {
    "/console/login": "log in to the console",
    "/console/enter": "log in to the console",
    "/console/logout": "log out of the console",
}
# Requests that are audited but change nothing. The paths are exact, because a resource can also be
# named "preview".
READS = re.compile(
    r"(os-getConsoleOutput|os-show_image_metadata) .*"
    r"|POST /orchestration/v1/[^/]+/(validate|stacks/preview)"
    r"|(PUT|PATCH) /orchestration/v1/[^/]+/stacks/[^/]+(/(?!resources/)[^/]+)?/preview"
)
PAST_TENSES = {"log": "logged", "run": "ran", "set": "set", "reset": "reset", "stop": "stopped"}
PAST_TENSES |= {"rebuild": "rebuilt", "apply": "applied", "cancel": "cancelled"}
METHOD_VERBS = {"POST": "create", "PUT": "update", "PATCH": "update", "DELETE": "delete"}
NOUNS = {
    "floatingips": "floating IP",
    "os-floating-ips": "floating IP",
    "os-keypairs": "key pair",
    "os-quota-sets": "quotas of project",
    "quotas": "quotas of project",
    "subnetpools": "subnet pool",
    "types": "volume type",
    "backups": "volume backup",
    "attachments": "volume attachment",
    "policies": "policy",
    "loadbalancers": "load balancer",
    "healthmonitors": "health monitor",
    "l7policies": "L7 policy",
}
# Actions on one resource, by their name in the request body or at the end of the path.
ACTIONS = {
    **{
        verb: f"{verb} {{}}"
        for verb in (
            *("reboot", "rebuild", "resize", "migrate", "evacuate", "rescue", "unrescue", "lock"),
            *("unlock", "pause", "unpause", "suspend", "resume", "shelve", "unshelve", "restore"),
            *("revert", "import", "accept", "check", "deactivate", "reactivate", "abandon"),
        )
    },
    "os-start": "start {}",
    "os-stop": "stop {}",
    "os-extend": "extend {}",
    "os-retype": "change the type of {}",
    "forceDelete": "delete {}",
    "os-force_delete": "delete {}",
    "confirmResize": "confirm the resize of {}",
    "revertResize": "revert the resize of {}",
    "createImage": "create a snapshot of {}",
    "addSecurityGroup": "add a security group to {}",
    "removeSecurityGroup": "remove a security group from {}",
    "remote-consoles": "open the console of {}",
    "os-volume_attachments": "attach a volume to {}",
    "add_router_interface": "connect a subnet to {}",
    "remove_router_interface": "disconnect a subnet from {}",
    "file": "upload the data of {}",
    "password": "change the password of {}",
}
# Requests with a wording of their own. `<kind>` is an ID, and `{N}` refers to the N-th ID.
REQUESTS = {
    "POST (auth/tokens|ec2tokens|token)": "log in",
    "DELETE auth/tokens": "log out",
    "PUT projects/<project>/users/<user>/roles/<role>": "assign role {2} to {1} in project {0}",
    "PUT projects/<project>/groups/<group>/roles/<role>": "assign role {2} to {1} in project {0}",
    "DELETE projects/<project>/users/<user>/roles/<role>": "remove role {2} from {1} in {0}",
    "DELETE projects/<project>/groups/<group>/roles/<role>": "remove role {2} from {1} in {0}",
    "PUT groups/<group>/users/<user>": "add user {1} to group {0}",
    "DELETE groups/<group>/users/<user>": "remove user {1} from group {0}",
    "POST users/<user>/(credentials/OS-EC2|access_keys)": "create an access key for user {0}",
    "DELETE users/<user>/(credentials/OS-EC2|access_keys)/.*": "delete an access key of user {0}",
    "POST users/<user>/application_credentials": "create an application credential for user {0}",
    "DELETE users/<user>/application_credentials/.*": "delete an application credential of {0}",
    "DELETE servers/<server>/os-volume_attachments/<volume>": "detach volume {1} from server {0}",
    "POST ring/devices": "stage a new disk",
    "PATCH ring/devices/<disk>": "stage a new weight for disk {0}",
    "DELETE ring/devices/<disk>": "stage the removal of disk {0}",
    "POST ring/devices/<disk>/replace": "stage the replacement of disk {0}",
    "DELETE ring/plan": "discard the staged ring changes",
    "POST ring/apply": "apply the staged ring changes",
    "POST ring/abort": "cancel the rebalance",
    "PUT ring/throttle": "change the speed of the rebalance",
}
BUCKET_ACTIONS = {
    "CreateBucket": "create bucket {}",
    "PutContainer": "create bucket {}",
    "CreateContainer": "create bucket {}",
    "DeleteBucket": "delete bucket {}",
    "DeleteContainer": "delete bucket {}",
    "Login": "log in",
}


class Reference(NamedTuple):
    """A resource that a summary mentions. With an empty `kind`, `id` is shown literally."""

    kind: str
    id: str


class Phrase(NamedTuple):
    """An action in the imperative. `template` has a format field for each reference."""

    template: str
    references: Sequence[Reference] = ()

    def summary(self, names: Mapping[Reference, str], *, succeeded: bool) -> str:
        """Return the action as a sentence. A resource without a name is shown by its short ID."""
        labels = [
            names.get(reference)
            or (reference.id[:8] if GENERATED_ID.fullmatch(reference.id) else reference.id)
            for reference in self.references
        ]
        verb, space, rest = self.template.format(*labels).strip().partition(" ")
        if not succeeded:
            return f"Tried to {verb}{space}{rest}"
        past = PAST_TENSES.get(verb) or f"{verb.removesuffix('e')}ed"
        return f"{past.capitalize()}{space}{rest}"


def is_activity(event: Event) -> bool:
    """Return False for an event that repeats another one or changes nothing.

    A console form is represented by its API calls. A console login is represented by the form if
    it succeeds, and otherwise by the API call, which names the claimed user.
    """
    resource, succeeded = event.get("resource", ""), event["result"] == "success"
    if event.get("api") == "console":
        return succeeded and resource in CONSOLE_LOGINS
    if resource.endswith("/auth/tokens") and "parent_request_id" in event:
        return not succeeded
    is_read = READS.fullmatch(f"{event['action']} {resource}") and succeeded
    return not is_read


def phrase_of(event: Event) -> Phrase:
    """Return the action of an event for which `is_activity` is True."""
    api, action, resource = event.get("api"), event["action"], event.get("resource", "")
    if api == "console":
        return Phrase(CONSOLE_LOGINS[resource])
    if api == "cli":
        return Phrase("run ringstack {} {}", [Reference("", action), Reference("", resource)])
    if api in {"s3", "swift"}:
        return _bucket_phrase(action, resource)
    if not resource.startswith("/"):  # IAM, STS or CloudFormation.
        names = " ".join(pair.partition("=")[2] for pair in resource.split())
        verb, _, noun = _words(action).partition(" ")
        if verb in {"create", "delete", "update", "attach", "detach", "add", "remove", "assume"}:
            return Phrase(f"{verb} {'IAM ' * (api == 'iam')}{noun} {{}}", [Reference("", names)])
        return Phrase("run {} {}", [Reference("", action), Reference("", names)])
    return _rest_phrase(event, PATH_PREFIX.sub("", resource, count=1))


def _bucket_phrase(action: str, resource: str) -> Phrase:
    bucket = [Reference("", resource.rpartition("/")[2])]
    if action in BUCKET_ACTIONS:
        return Phrase(BUCKET_ACTIONS[action], bucket)
    if action.endswith("Account"):
        return Phrase("update the object storage account of {}", [_account(resource)])
    verb, _, setting = _words(action.replace("Bucket", "").replace("Container", "")).partition(" ")
    verb = "delete" if verb == "delete" else "change"
    return Phrase(f"{verb} the {setting or 'settings'} of bucket {{}}", bucket)


def _account(resource: str) -> Reference:
    return Reference("project", resource.removeprefix("AUTH_"))


def _rest_phrase(event: Event, path: str) -> Phrase:
    """Describe a request to an OpenStack API. `path` starts with the resource collection."""
    action = event["action"]
    for pattern, template in REQUESTS.items():
        if match := re.fullmatch(re.sub(r"<(\w+)>", r"(?P<\1>[^/]+)", pattern), f"{action} {path}"):
            ids = match.groupdict().items()
            return Phrase(template, [Reference(kind, unquote(value)) for kind, value in ids])
    collection, *segments = path.split("/")
    noun = NOUNS.get(collection) or _words(collection).removesuffix("s") or "resource"
    kind = noun.rpartition(" of ")[2]
    if event.get("api") == "volume" and kind == "group":
        noun = kind = "volume group"
    if event.get("api") == "database" and collection in {"instances", "backups", "configurations"}:
        noun = kind = f"database {collection.removesuffix('s')}"
    if not segments:
        created = event.get("resource_id", "").split(",")
        references = [Reference(kind, created_id) for created_id in created[:CREATED_MAX]]
        more = f" and {len(created) - CREATED_MAX} more" * (len(created) > CREATED_MAX)
        verb, fields = METHOD_VERBS.get(action, "update"), ", ".join(["{}"] * len(references))
        return Phrase(f"{verb} {noun} {fields}{more}", references)
    subject, references = f"{noun} {{}}", [Reference(kind, unquote(segments[0]))]
    # A stack's path has its name and then its ID.
    details = [segment for segment in segments[1:] if not GENERATED_ID.fullmatch(segment)]
    if not details:
        return Phrase(f"{'delete' if action == 'DELETE' else 'update'} {subject}", references)
    if action in METHOD_VERBS and details[0] in {"action", "actions"}:
        action = details[1] if len(details) > 1 else "an action"
    if action not in METHOD_VERBS:
        return Phrase(
            ACTIONS.get(action, f"run {_words(action)} on {{}}").format(subject), references
        )
    name = details[-1] if details[-1] in {"restore", "accept"} else details[0]
    if name in ACTIONS and (action != "DELETE" or name == "abandon"):
        return Phrase(ACTIONS[name].format(subject), references)
    return Phrase(f"change the {_words(name)} of {subject}", references)


def _words(name: str) -> str:
    """Split an API's identifier into lower-case words, which contain no format fields."""
    return " ".join(re.findall(r"[A-Z]?[a-z0-9]+|[A-Z]+", name.removeprefix("os-"))).lower()
