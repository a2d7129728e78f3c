"""Tests of the Zaqar API, in virtual time on an in-memory store."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

from core.errors import Unavailable
from ringstack.services.queues.engine import queues
from ringstack.services.queues.zaqar.api import OPERATIONS
from ringstack.services.queues.zaqar.posting import post_document
from tests.support import virtual_time
from tests.support.queues.queue_engine import bodies, create_queue, receive, send
from tests.unit.ringstack.services.queues.zaqar_harness import CLIENT, QUEUE, ZaqarHarness, caller

PAGE = Path(__file__).parents[5] / "docs" / "reference" / "conformance-messaging.md"


def simulated(test):
    async def start(world):
        await test(ZaqarHarness(world))

    def wrapper():
        virtual_time.run(start)

    return wrapper


@simulated
async def test_discovery_and_unsupported_features(harness):
    versions = await harness.call("GET", "/", token="")
    assert versions.status == 300
    assert versions.body["versions"][0]["links"][0]["href"] == "http://localhost/messaging/v2/"
    assert "rel/post_claim" in (await harness.call("GET", "/v2/")).body["resources"]
    assert await harness.status("GET", "/v2/ping") == 204
    assert await harness.status("GET", "/v2/health") == 403
    assert (await harness.call("GET", "/v2/health", token="admin")).body["storage_reachable"]
    for path in ("/v1/queues", "/v1.1", "/v2/pools", "/v2/flavors/x", "/v2/topics/t"):
        assert "not supported" in (await harness.call("GET", path)).body["description"]
    assert "WebSocket" in (await harness.call("GET", "/", upgrade="websocket")).body["description"]
    assert await harness.status("GET", QUEUE, accept="text/xml") == 406
    assert await harness.status("POST", QUEUE) == 405
    for client_id in ("", "not-a-uuid"):
        assert await harness.status("GET", QUEUE, client_id=client_id) == 400


@simulated
async def test_queues_are_listed_filtered_and_patched(harness):
    assert await harness.status("PUT", QUEUE, {"team": "red", "size": 3}) == 201
    assert await harness.status("PUT", QUEUE, {"team": "blue"}) == 204
    for name, status in (("r", 201), ("x" * 65, 400), ("a.fifo", 400), ("~a", 400)):
        assert await harness.status("PUT", f"/v2/queues/{name}") == status
    first = (await harness.call("GET", "/v2/queues?limit=1&detailed=true&with_count=true")).body
    assert (first["count"], first["queues"][0]["metadata"]["team"]) == (2, "red")
    for target, names in (
        (first["links"][0]["href"], ["r"]),
        ("/v2/queues?size=3", ["q"]),
        ("/v2/queues?name=r", ["r"]),
    ):
        assert [
            item["name"] for item in (await harness.call("GET", target)).body["queues"]
        ] == names
    assert (await harness.patch(_default_message_delay=7)).body["_default_message_delay"] == 7
    record = await harness.project.run(lambda t: queues.get(t, "q"))
    assert (record.delay_s, record.retention_s) == (7, 14 * 86_400)
    assert (await harness.patch("remove", _default_message_delay=0)).body[
        "_default_message_delay"
    ] == 0
    assert (await harness.patch("replace", missing=1)).status == 409
    assert await harness.status("PATCH", QUEUE, []) == 415
    closed = {"RedriveAllowPolicy": '{"redrivePermission": "denyAll"}'}
    await create_queue(harness.project, "closed", attributes=closed)
    for key, value in (
        ("_default_message_ttl", 59),
        ("_max_claim_count", True),
        ("_dead_letter_queue", "q"),
        ("_dead_letter_queue", "closed"),
        ("_flavor", "gold"),
        ("_retry_policy", {"minimum_delay": 40}),
        ("large", "x" * 70_000),
    ):
        assert (await harness.patch(**{key: value})).status == 400, key


@simulated
async def test_listing_hides_own_delayed_and_expired_messages(harness):
    await harness.post({"a": 1}, None, ttl=60)
    await harness.post("late", delay=30)
    assert await harness.listed("") == []
    assert await harness.listed() == [{"a": 1}, None]
    page = (await harness.call("GET", f"{QUEUE}/messages?echo=1&include_delayed=1&limit=2")).body
    assert await harness.listed(page["links"][0]["href"].partition("?")[2]) == ["late"]
    await asyncio.sleep(61)
    assert await harness.listed() == ["late"]
    stats = (await harness.call("GET", f"{QUEUE}/stats")).body["messages"]
    assert (stats["free"], stats["total"], stats["oldest"]["age"]) == (1, 1, 61)


@simulated
async def test_a_post_stores_all_messages_or_none(harness):
    harness.restart(messages=2)
    for documents, status in (([{"body": 1}, {"ttl": 60}], 400), ([{"body": 1}] * 3, 403)):
        assert await harness.status("POST", f"{QUEUE}/messages", {"messages": documents}) == status
    assert (await harness.call("GET", "/v2/queues")).body["queues"] == []
    await harness.call("PUT", QUEUE, {"_max_messages_post_size": 40, "_default_message_ttl": 99})
    assert (
        await harness.status("POST", f"{QUEUE}/messages", {"messages": [{"body": "x" * 40}]}) == 400
    )
    [href] = await harness.post(1)
    assert (await harness.call("GET", href)).body["ttl"] == 99


@simulated
async def test_a_claim_holds_messages_across_a_restart_and_extends_their_life(harness):
    first, second = await harness.post(1, 2, ttl=60)
    claim = await harness.call("POST", f"{QUEUE}/claims", {"ttl": 100, "grace": 60})
    location, claimed = claim.headers["Location"], claim.body["messages"]
    harness.restart()
    assert await receive(harness.project, "q") == []
    assert await harness.listed() == []
    assert await harness.status("DELETE", first) == 403
    assert await harness.status("DELETE", f"{first}?claim_id={CLIENT}") == 400
    assert await harness.status("DELETE", claimed[0]["href"]) == 204
    await asyncio.sleep(90)
    assert await harness.status("PATCH", location, {"ttl": 70}) == 204
    await asyncio.sleep(60)
    claim_details = (await harness.call("GET", location)).body
    assert (claim_details["age"], claim_details["ttl"], len(claim_details["messages"])) == (
        60,
        70,
        1,
    )
    await asyncio.sleep(11)
    assert await harness.status("PATCH", location, {}) == 404
    assert await harness.status("DELETE", claimed[1]["href"]) == 400
    again = await harness.call("POST", f"{QUEUE}/claims")
    await harness.call("DELETE", location)  # The old claim must not release the new one.
    assert await harness.listed() == []
    await harness.call("DELETE", again.headers["Location"])
    assert (await harness.call("GET", second)).body["claim_count"] == 2
    await harness.call(
        "DELETE", (await harness.call("POST", f"{QUEUE}/claims")).body["messages"][0]["href"]
    )
    assert not harness.project.log.state.claims


@simulated
async def test_an_exhausted_message_moves_to_a_new_dead_letter_queue(harness):
    settings = {"_dead_letter_queue": "dead", "_dead_letter_queue_messages_ttl": 7200}
    await harness.call("PUT", QUEUE, {"_max_claim_count": 1, **settings})
    await harness.post("poison")
    await harness.call(
        "DELETE", (await harness.call("POST", f"{QUEUE}/claims")).headers["Location"]
    )
    assert await harness.status("POST", f"{QUEUE}/claims") == 204
    await asyncio.sleep(7000)
    assert await harness.listed(queue="/v2/queues/dead") == ["poison"]
    await asyncio.sleep(201)
    assert await harness.listed(queue="/v2/queues/dead") == []


@simulated
async def test_a_pop_keeps_messages_whose_bodies_cannot_be_read(harness):
    await harness.post(1, 2, 3)

    async def fail(_):
        raise Unavailable("NoQuorum")

    harness.project.payloads = fail
    failed = await harness.call("DELETE", f"{QUEUE}/messages?pop=2")
    assert (failed.status, failed.headers["Retry-After"]) == (503, "2")
    harness.restart()
    await asyncio.sleep(61)
    popped = (await harness.call("DELETE", f"{QUEUE}/messages?pop=2")).body["messages"]
    assert [message["body"] for message in popped] == [1, 2]
    assert await harness.listed("echo=true&include_claimed=true") == [3]


@simulated
async def test_a_pop_deletes_only_the_messages_that_it_returns(harness):
    await harness.post(1, 2)
    read = harness.project.payloads

    async def damage_first(page):
        return [None, *(await read(page))[1:]]

    harness.project.payloads = damage_first
    assert len((await harness.call("DELETE", f"{QUEUE}/messages?pop=2")).body["messages"]) == 1
    harness.restart()
    assert await harness.listed("echo=true&include_claimed=true") == [1]


@simulated
async def test_sqs_and_zaqar_share_messages(harness):
    await create_queue(harness.project, "q", retention_s=600)
    await harness.project.run(lambda t: post_document(t, "q", {"a": 1}, 3600))
    assert await bodies(harness.project, await receive(harness.project, "q")) == ['{"a":1}']
    for text in ("plain", "12", '{"b": 2}', "{broken"):
        await send(harness.project, "q", text)
    assert await harness.listed() == ["plain", "12", {"b": 2}, "{broken"]
    too_long = {"messages": [{"body": 1, "ttl": 601}]}
    assert await harness.status("POST", f"{QUEUE}/messages", too_long) == 400


@simulated
async def test_a_fifo_queue_can_be_consumed_but_not_posted_to(harness):
    name = "f" * 75 + ".fifo"
    path = f"/v2/queues/{name}"
    await create_queue(harness.project, "dead.fifo", fifo=True)
    await create_queue(
        harness.project, name, fifo=True, dead_letter_queue="dead.fifo", max_receive_count=1
    )
    assert await harness.status("POST", f"{path}/messages", {"messages": [{"body": 1}]}) == 400
    sent = await send(harness.project, name, "first", group="g")
    await send(harness.project, name, "second", group="g")
    claim = await harness.call("POST", f"{path}/claims?limit=1")
    assert await harness.status("POST", f"{path}/claims") == 204
    await harness.call("DELETE", claim.headers["Location"])
    assert (await harness.call("POST", f"{path}/claims")).body["messages"][0]["body"] == "second"
    dead = await harness.call("GET", f"/v2/queues/dead.fifo/messages/{sent.message_id}")
    assert dead.body["body"] == "first"


@simulated
async def test_subscriptions(harness):
    path, hook = f"{QUEUE}/subscriptions", {"subscriber": "https://example.com/a", "ttl": 100}

    async def subscribe(document):
        return f"{path}/{(await harness.call('POST', path, document)).body['subscription_id']}"

    web, mail = await subscribe(hook), await subscribe({"subscriber": "mailto:a@example.com"})
    assert await subscribe(hook) == web
    assert await harness.status("PUT", f"{web}/confirm", {"confirmed": True}) == 204
    assert await harness.status("POST", path, hook) == 409
    assert await harness.status("PATCH", mail, hook) == 409
    assert await harness.status("PUT", f"{mail}/confirm", {"confirmed": True}) == 400
    await harness.post(1)
    assert harness.project.log.state.message_count == 2  # Only the web hook gets a copy.
    trusted = "trust+http://h/v2/queues/r/messages"
    for document in (
        {"subscriber": "ws://example.com"},
        {"subscriber": "trust+http://h/v3/users"},
        {"subscriber": trusted, "options": {"post_headers": {"X-Project-ID": "other"}}},
        {**hook, "options": {"post_headers": {"A": "b\r\nC: d"}}},
    ):
        assert await harness.status("POST", path, document) == 400, document
    assert await harness.status("POST", path, {"subscriber": trusted}, token="limited") == 403
    signed = await harness.share(paths=["subscriptions"], methods=["POST"])
    assert await harness.status("POST", path, {"subscriber": trusted}, **signed) == 403
    await asyncio.sleep(101)
    assert await harness.status("GET", web) == 404
    await harness.call("POST", f"{QUEUE}/purge", {"resource_types": ["subscriptions"]})
    assert (await harness.call("GET", path)).body["subscriptions"] == []
    assert await harness.listed() == [1]


@simulated
async def test_a_signed_url_grants_only_the_signed_paths_and_methods(harness):
    signed, path = await harness.share(methods=["GET", "POST"]), f"{QUEUE}/messages"
    await harness.call("PUT", "/v2/queues/r")
    harness.restart()
    posted = await harness.call("POST", path, {"messages": [{"body": 1}]}, **signed)
    assert await harness.status("GET", posted.body["resources"][0], **signed) == 200
    for method, target, changed in (
        ("DELETE", f"{path}?pop=1", {}),
        ("DELETE", f"{path}?pop=1", {"url_methods": "DELETE"}),
        ("POST", f"{QUEUE}/share", {}),
        ("GET", "/v2/queues", {"url_paths": "/v2"}),
        ("GET", "/v2/queues/r/messages", {"url_paths": "/v2/queues/r/messages"}),
        ("GET", path, {"url_expires": "2999-01-01T00:00:00"}),
        ("GET", path, {"url_signature": "é"}),
        ("GET", path, {"x_project_id": "other"}),
        ("GET", path, {"x_project_id": "unknown"}),
    ):
        assert await harness.status(method, target, **signed | changed) == 404, (target, changed)
    await asyncio.sleep(86_401)
    assert await harness.status("GET", path, **signed) == 404
    signed = await harness.share()
    await harness.call("DELETE", QUEUE)
    await asyncio.sleep(1)
    await harness.call("PUT", QUEUE)
    assert await harness.status("GET", path, **signed) == 404


@simulated
async def test_every_route_checks_the_caller(harness):
    await harness.post("secret")
    last = harness.project.log.last
    for method, template, action, _ in OPERATIONS:
        path = template.format(name="q", id=CLIENT)
        for token, status in (("", 401), ("forged", 401), ("swift", 403), ("unscoped", 403)):
            assert await harness.status(method, path, token=token) == status
        assert await harness.status(method, path, token="iam") == 403
        assert await harness.status(method, path, token="stranger", x_project_id="p") == 403
        assert "secret" not in str(await harness.call(method, path, token="stranger"))
        is_denied = method != "GET" or action == "ReceiveMessage"
        assert (await harness.status(method, path, token="reader") == 403) == is_denied
        if method != "POST":
            assert await harness.status(method, path, token="limited") == 401
    assert harness.project.log.last == last
    assert await harness.status("POST", f"{QUEUE}/claims", token="limited") == 201


@simulated
async def test_a_queue_policy_denies_the_equivalent_operations(harness):
    denial = {"Effect": "Deny", "Principal": "*", "Action": "sqs:ReceiveMessage", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [denial]})
    await create_queue(harness.project, "q", attributes={"Policy": policy})
    await harness.post(1)
    for method, suffix, body in (
        ("GET", "messages", None),
        ("DELETE", "messages?pop=1", None),
        ("POST", "claims", None),
        ("POST", "share", {}),
        ("POST", "subscriptions", {"subscriber": "https://example.com"}),
    ):
        assert await harness.status(method, f"{QUEUE}/{suffix}", body) == 403, suffix


@simulated
async def test_a_stack_user_cannot_exhaust_the_shared_quota(harness):
    harness.authenticator.callers["guest"] = caller("p", "heat_stack_user")

    async def post(*bodies, queue="u") -> int:
        document = {"messages": [{"body": body} for body in bodies]}
        return await harness.status("POST", f"/v2/queues/{queue}/messages", document, "guest")

    assert (await post(*range(401)), await post(1, queue="q")) == (403, 403)
    assert [await post("a" * 250_000) for _ in range(5)] == [201] * 4 + [403]
    assert len(await harness.listed(queue="/v2/queues/u")) == 4


def test_the_conformance_page_lists_every_operation():
    listed = set()
    for methods, path, action in re.findall(
        r"^\| ([A-Z, ]+) \| `(\S+)` \| `(\w+)` \|", PAGE.read_text(), re.MULTILINE
    ):
        listed |= {(method, path, action) for method in methods.split(", ")}
    assert listed == {operation[:3] for operation in OPERATIONS}


@simulated
async def test_posted_bodies_are_valid_in_the_xml_of_sqs(harness):
    await harness.post("\\\ufffe\uffff")
    assert await harness.listed() == ["\\\ufffe\uffff"]
    (body,) = await bodies(harness.project, await receive(harness.project, "q"))
    assert body.isascii()
