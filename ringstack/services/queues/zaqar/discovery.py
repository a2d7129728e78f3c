"""Zaqar's version document, and its home document in the JSON Home format. Pure."""

from __future__ import annotations

import re

from ringstack.services.queues.zaqar.call import JsonObject

_QUEUE = "/v2/queues/{queue_name}"
# The URI template (RFC 6570) and the methods of each link relation.
_RELATIONS = {
    "queues": ("/v2/queues{?marker,limit,detailed}", "GET"),
    "queue": (_QUEUE, "GET PUT DELETE PATCH"),
    "queue_stats": (_QUEUE + "/stats", "GET"),
    "queue_share": (_QUEUE + "/share", "POST"),
    "queue_purge": (_QUEUE + "/purge", "POST"),
    "messages": (_QUEUE + "/messages{?marker,limit,echo,include_claimed}", "GET"),
    "post_messages": (_QUEUE + "/messages", "POST"),
    "messages_delete": (_QUEUE + "/messages{?ids,pop}", "DELETE"),
    "message_delete": (_QUEUE + "/messages/{message_id}{?claim_id}", "DELETE"),
    "message_get": (_QUEUE + "/messages/{message_id}", "GET"),
    "claim": (_QUEUE + "/claims/{claim_id}", "GET"),
    "post_claim": (_QUEUE + "/claims{?limit}", "POST"),
    "patch_claim": (_QUEUE + "/claims/{claim_id}", "PATCH"),
    "delete_claim": (_QUEUE + "/claims/{claim_id}", "DELETE"),
    "subscriptions_get": (_QUEUE + "/subscriptions{?marker,limit}", "GET"),
    "subscriptions_post": (_QUEUE + "/subscriptions", "POST"),
    "subscription": (_QUEUE + "/subscriptions/{subscriptions_id}", "GET DELETE"),
    "subscription_patch": (_QUEUE + "/subscriptions/{subscriptions_id}", "PATCH"),
    "ping": ("/v2/ping", "GET"),
    "health": ("/v2/health", "GET"),
}


def versions(endpoint: str) -> JsonObject:
    """Return the version document of the API at the URL `endpoint`."""
    media_type = {"base": "application/json", "type": "application/vnd.openstack.messaging-v2+json"}
    version = {
        "id": "2",
        "status": "CURRENT",
        "updated": "2014-09-24T04:06:47Z",
        "media-types": [media_type],
        "links": [{"href": f"{endpoint}/v2/", "rel": "self"}],
    }
    return {"versions": [version]}


def home() -> JsonObject:
    """Return the home document."""
    resources = {}
    for relation, (template, methods) in _RELATIONS.items():
        hints: JsonObject = {"allow": methods.split(), "formats": {"application/json": {}}}
        if methods == "POST":
            hints["accept-post"] = ["application/json"]
        names = re.findall(r"[{?,](\w+)", template)
        resources[f"rel/{relation}"] = {
            "href-template": template,
            "href-vars": {name: f"param/{name}" for name in names},
            "hints": hints,
        }
    return {"resources": resources}
