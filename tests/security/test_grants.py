"""Every bearer grant ends as specified in the table in docs/reference/grants.md."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from core import jump_safe_clock
from core.timestamps import format_seconds, parse_time
from tests.access.grants import GRANTS, Scene, url_headers
from tests.access.tenants import Tenants
from tests.support.servers.webhook import Webhook

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "grants.md"
EXPIRY, USER, PROJECT = 1, 2, 3  # The columns of the page's table.
SHARE = "/messaging/v2/queues/q/share"


def disable(scene: Scene, kind: str, resource_id: str) -> None:
    scene.harness.admin("PATCH", f"{kind}s/{resource_id}", {kind: {"enabled": False}})


def demote(scene: Scene) -> None:
    scene.harness.admin("DELETE", scene.harness.assignment(scene.project, scene.user, "member"))


EVENTS: dict[str, tuple[int, Callable[[Scene], object]]] = {
    "expiry": (EXPIRY, lambda scene: scene.harness.env.advance(601)),
    "deleted user": (USER, lambda scene: scene.harness.admin("DELETE", f"users/{scene.user}")),
    "disabled user": (USER, lambda scene: disable(scene, "user", scene.user)),
    "disabled domain of the user": (USER, lambda s: disable(s, "domain", s.user_domain)),
    "removed role": (USER, demote),
    "disabled project": (PROJECT, lambda scene: disable(scene, "project", scene.project)),
    "disabled domain of the project": (PROJECT, lambda s: disable(s, "domain", s.project_domain)),
}
QUICK = "expiry", "deleted user", "disabled project"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenants]:
    tenants = Tenants(tmp_path_factory.mktemp("grants"))
    yield tenants
    tenants.close()


@pytest.fixture
def scene(harness: Tenants, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    monkeypatch.setattr(jump_safe_clock, "JUMP_CONFIRM_S", 0)  # The tests advance the clock.
    webhook = Webhook(harness.loop)
    yield Scene(harness, webhook)
    webhook.close()


def documented(column: int) -> dict[str, bool]:
    """Return for each grant whether it survives the event of a column."""
    table = PAGE.read_text().partition("## Grants of tenants")[2].partition("\n#")[0]
    lines = [line.strip("| ").split(" | ") for line in table.splitlines() if line.startswith("| ")]
    return {cells[0]: cells[column].startswith("No") for cells in lines[1:]}


@pytest.mark.parametrize(
    "event",
    [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in EVENTS],
)
def test_grants_end_with_their_issuer(scene: Scene, event: str) -> None:
    column, happen = EVENTS[event]
    probes = {name: create(scene) for name, create in GRANTS.items()}
    assert [name for name, works in probes.items() if not works()] == []  # This fills the caches.
    happen(scene)
    assert {name: works() for name, works in probes.items()} == documented(column)


def test_grants_survive_a_password_change_and_resume_with_their_user(scene: Scene) -> None:
    names = "Zaqar signed URL", "Zaqar subscription", "SNS subscription", "Spark job key"
    probes = [GRANTS[name](scene) for name in names]
    for change, works in (({"password": "another one"}, True), ({"enabled": False}, False)):
        scene.harness.admin("PATCH", f"users/{scene.user}", {"user": change})
        assert [probe() for probe in probes] == [works] * len(names)
    scene.harness.admin("PATCH", f"users/{scene.user}", {"user": {"enabled": True}})
    scene.harness.env.advance(2)  # A rejection is cached for a second.
    assert all(probe() for probe in probes)


def test_grants_of_an_application_credential_end_with_it(scene: Scene) -> None:
    harness, path = scene.harness, f"/identity/v3/users/{scene.user}/application_credentials"
    body = {"application_credential": {"name": "a", "expires_at": scene.end}}
    created = scene.ok("POST", path, body)["application_credential"]
    token = harness.log_in(
        "application_credential", {name: created[name] for name in ("id", "secret")}
    )
    shared = harness.ok(token, "POST", SHARE, {})
    assert parse_time(shared["expires"]) == parse_time(scene.end)
    subscriptions = "/messaging/v2/queues/q/subscriptions"
    harness.ok(token, "POST", subscriptions, {"subscriber": "https://example.com/", "ttl": 10**9})
    assert scene.ok("GET", subscriptions)["subscriptions"][0]["ttl"] < 1000
    request = "GET", "/messaging/v2/queues/q/messages", None, url_headers(shared)
    assert scene.works(*request)
    scene.ok("DELETE", f"{path}/{created['id']}")
    assert not scene.works(*request)


def test_signed_url_has_a_maximum_lifetime_and_an_unforgeable_issuer(scene: Scene) -> None:
    harness = scene.harness
    too_late = format_seconds(harness.env.wall_us() + 367 * 86_400_000_000)
    assert (
        "366 days"
        in harness.call(scene.token, "POST", SHARE, {"expires": too_late}).body["description"]
    )
    own = scene.share("q", "messages", methods=("GET",))
    colleague = harness.ok(harness.user(scene.project)[1], "POST", SHARE, {"expires": scene.end})
    code = own["signature"][:64]
    for signature in (code, code + colleague["signature"][64:], code + "!"):
        headers = url_headers(own | {"signature": signature})
        assert not scene.works("GET", "/messaging/v2/queues/q/messages", None, headers)


def test_grants_from_before_the_upgrade(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(scene.harness.store.authenticator, "is_format_active", lambda _: False)
        url, subscription = (
            GRANTS[name](scene) for name in ("Zaqar signed URL", "SNS subscription")
        )
        assert url()
    assert not url()
    scene.harness.admin("DELETE", f"users/{scene.user}")
    assert subscription()
    disable(scene, "project", scene.project)
    assert not subscription()


def test_member_takes_over_the_subscriptions_of_a_deleted_user(scene: Scene) -> None:
    harness, (topic, url, confirmation) = scene.harness, scene.subscribe("t")
    harness.ok("", "GET", confirmation)
    path, body = "/messaging/v2/queues/q", {"subscriber": f"{url}/zaqar"}
    scene.ok("POST", f"{path}/subscriptions", body)
    harness.admin("DELETE", f"users/{scene.user}")
    token = harness.user(scene.project)[1]
    harness.sns(token, "Subscribe", TopicArn=topic, Protocol="https", Endpoint=url)
    harness.ok(token, "POST", f"{path}/subscriptions", body)
    scene.publish(topic)
    harness.ok(token, "POST", f"{path}/messages", {"messages": [{"body": "m"}]})
    assert [len(harness.deliveries_to(target)) for target in (url, f"{url}/zaqar")] == [1, 1]


def test_links_in_notifications_ignore_the_host_header(scene: Scene) -> None:
    harness, url = scene.harness, "https://example.com/host"
    topic = harness.sns(scene.token, "CreateTopic", Name="t")["TopicArn"]
    forged = {"Host": "elsewhere.example", "X-Forwarded-Host": "elsewhere.example"}
    harness.sns(scene.token, "Subscribe", forged, TopicArn=topic, Protocol="https", Endpoint=url)
    (confirmation,) = harness.deliveries_to(url)
    harness.sns("", "ConfirmSubscription", forged, TopicArn=topic, Token=confirmation["Token"])
    harness.sns(scene.token, "Publish", forged, TopicArn=topic, Message="m")
    (notification,) = harness.deliveries_to(url)
    links = (
        confirmation["SubscribeURL"],
        notification["SigningCertURL"],
        notification["UnsubscribeURL"],
    )
    assert all(link.startswith("http://cloud.test:8080/") for link in links)
    assert "elsewhere" not in str(
        list(harness.queues.service.project(scene.project).log.state.subscriptions.values())
    )
