"""Tests of the Aodh-compatible alarm API."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from core.api.context import RequestContext
from core.auth.service_token import on_behalf
from tests.support.services.alarm_definitions import METRIC, event_alarm, metric_alarm, threshold
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness

SIGNAL_URL = "http://169.254.169.254/signal/one/rsw1.abc"


def create_alarm_error(
    harness: TelemetryHarness, definition: dict[str, Any], caller: str = "demo"
) -> tuple[int, str]:
    """Try to create an alarm and return the error's status and message."""
    reply = harness.alarming("POST", "/v2/alarms", definition, who=caller)
    return reply.status, reply.body["error_message"]["faultstring"]


def test_an_alarm_has_defaults(harness: TelemetryHarness) -> None:
    alarm = harness.create_alarm(metric_alarm())
    rule = alarm["gnocchi_aggregation_by_metrics_threshold_rule"]
    assert rule == threshold(metrics=[METRIC], granularity=60)
    assert alarm["state"] == "insufficient data"
    assert alarm["state_reason"] == "Not evaluated yet"
    assert (alarm["enabled"], alarm["severity"], alarm["ok_actions"]) == (True, "low", [])
    assert alarm["description"] == "gnocchi_aggregation_by_metrics_threshold alarm rule"
    assert harness.alarming("GET", f"/v2/alarms/{alarm['alarm_id']}").body == alarm


def test_alarm_can_be_put_back_unchanged(harness: TelemetryHarness) -> None:
    """The history records only the differences, and nothing for an unchanged alarm."""
    alarm = harness.create_alarm(metric_alarm())
    path = f"/v2/alarms/{alarm['alarm_id']}"
    assert harness.alarming("PUT", path, alarm).status == 200
    assert harness.alarming("PUT", path, alarm | {"severity": "critical"}).status == 200
    newest, oldest = harness.alarming("GET", f"{path}/history").body
    assert (newest["type"], newest["detail"]) == ("rule change", '{"severity": "critical"}')
    assert oldest["type"] == "creation"
    assert json.loads(oldest["detail"])["rule"]["metrics"] == [METRIC]


def test_state_can_be_set_manually(harness: TelemetryHarness) -> None:
    path = f"/v2/alarms/{harness.create_alarm(event_alarm())['alarm_id']}"
    assert harness.alarming("PUT", f"{path}/state", "ok").body == "ok"
    assert harness.alarming("GET", f"{path}/state").body == "ok"
    assert harness.alarming("GET", path).body["state_reason"] == "Manually set via API"
    assert harness.alarming("PUT", f"{path}/state", "fine").status == 400
    assert harness.alarming("PUT", f"{path}/state", raw=b'{"a').status == 400
    newest = harness.alarming("GET", f"{path}/history?sort=timestamp:desc&limit=1").body[0]
    assert newest["type"] == "state transition"


def test_deleting_an_alarm_deletes_its_history(harness: TelemetryHarness) -> None:
    path = f"/v2/alarms/{harness.create_alarm(event_alarm())['alarm_id']}"
    assert harness.alarming("DELETE", path).status == 204
    for more in ("", "/state", "/history"):
        reply = harness.alarming("GET", path + more)
        assert reply.status == 404
        assert "not found" in reply.body["error_message"]["faultstring"]


def test_alarms_of_other_projects_are_hidden(harness: TelemetryHarness) -> None:
    """Administrators are exempt, and may also create alarms for other projects."""
    alarm = harness.create_alarm(
        event_alarm(project_id=PROJECTS["other"], user_id="u"), who="admin"
    )
    assert harness.alarming("GET", f"/v2/alarms/{alarm['alarm_id']}").status == 404
    assert harness.alarming("GET", f"/v2/alarms/{alarm['alarm_id']}", who="other").status == 200
    status, message = create_alarm_error(harness, event_alarm(project_id=PROJECTS["other"]))
    assert (status, message) == (401, f"Not Authorized to access project {PROJECTS['other']}")


def test_lists_are_filtered_sorted_and_paged(harness: TelemetryHarness) -> None:
    alarms = [harness.create_alarm(event_alarm(name=name)) for name in ("b", "a", "c", "a")]
    names = [alarm["name"] for alarm in harness.alarming("GET", "/v2/alarms?sort=name").body]
    assert names == ["a", "a", "b", "c"]
    path = "/v2/alarms?sort=name:desc&sort=alarm_id&limit=2"
    first = harness.alarming("GET", path).body
    second_page = harness.alarming("GET", f"{path}&marker={first[-1]['alarm_id']}").body
    assert [alarm["name"] for alarm in first + second_page] == ["c", "b", "a", "a"]
    assert second_page[0]["alarm_id"] < second_page[1]["alarm_id"]
    matches = harness.alarming("GET", "/v2/alarms?q.field=name&q.op=eq&q.value=b").body
    assert matches == [alarms[0]]


def test_severities_are_sorted_by_rank(harness: TelemetryHarness) -> None:
    for severity in ("moderate", "critical", "low"):
        harness.create_alarm(event_alarm(severity=severity))
    alarms = harness.alarming("GET", "/v2/alarms?sort=severity").body
    assert [alarm["severity"] for alarm in alarms] == ["low", "moderate", "critical"]


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("q.field=timestamp&q.op=gt&q.value=2012-07-02T10:41:00", 400),
        ("q.field=all_projects&q.op=eq&q.value=true", 403),
        ("q.field=project_id&q.op=ne&q.value=x", 400),
        ("q.field=project_id&q.value=other", 401),
        ("q.field=name", 400),
        ("q.name=x", 400),
        ("sort=shape:asc", 400),
        ("sort=name:up", 400),
        ("limit=0", 400),
        ("marker=nobody", 400),
    ],
)
def test_invalid_list_parameters_are_rejected(
    harness: TelemetryHarness, query: str, status: int
) -> None:
    assert harness.alarming("GET", f"/v2/alarms?{query}").status == status


def test_admins_can_list_alarms_of_all_projects(harness: TelemetryHarness) -> None:
    harness.create_alarm(event_alarm())
    harness.create_alarm(event_alarm(), who="other")
    path = "/v2/alarms?q.field=all_projects&q.op=eq&q.value=true"
    assert len(harness.alarming("GET", path, who="admin").body) == 2


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (metric_alarm(name=None), "field/attribute name"),
        (metric_alarm(type="magic"), "field/attribute type"),
        (metric_alarm(type="event"), "event_rule must be set for event type alarm"),
        (metric_alarm(event_rule={}), "cannot be set at the same time"),
        (metric_alarm(colour="red"), "Unknown attribute: colour"),
        (metric_alarm({"threshold": None}), "field/attribute threshold"),
        (metric_alarm({"threshold": "nan"}), "field/attribute threshold"),
        (metric_alarm({"granularity": -1}), "field/attribute granularity"),
        (metric_alarm({"aggregation_method": "magic"}), "aggregation_method should be one of"),
        (metric_alarm({"comparison_operator": "bd_co"}), "field/attribute comparison_operator"),
        (metric_alarm(enabled="bad"), "unambiguous boolean"),
        (metric_alarm(state="bad"), "field/attribute state"),
        (metric_alarm(severity="bad"), "field/attribute severity"),
        (metric_alarm(ok_actions="http://no.where"), "is not of type 'array'"),
        (metric_alarm(ok_actions=["spam://something/ok"]), "Unsupported action spam://"),
        (metric_alarm(ok_actions=["http://10.0.0.1/"]), "not public"),
        (metric_alarm(ok_actions=["http://no.where:22/"]), "the port 22"),
        (metric_alarm(ok_actions=["trust+http://no.where/"]), "only signals"),
        (metric_alarm(ok_actions=[f"http://no.where/{n}" for n in range(11)]), "maximum value 10"),
        (event_alarm(event_rule={"query": [{"field": "a b", "value": "1"}]}), "traits invalid"),
        (
            event_alarm(event_rule={"query": [{"field": "a", "type": "integer", "value": "x"}]}),
            "expected data type integer",
        ),
    ],
)
def test_invalid_definition_is_rejected(
    harness: TelemetryHarness, fields: dict[str, Any], reason: str
) -> None:
    status, message = create_alarm_error(harness, fields)
    assert status == 400
    assert reason in message


@pytest.mark.parametrize(
    ("fields", "what"),
    [
        (event_alarm(ok_actions=["trust+zaqar://?queue_name=a"]), "queues are disabled"),
        (event_alarm(ok_actions=["trust+heat://"]), "load balancers"),
        (event_alarm(ok_actions=["https://a.test/?aodh-alarm-ssl-verify=0"]), "always verified"),
    ],
)
def test_unimplemented_action_is_rejected_with_a_reason(
    harness: TelemetryHarness, fields: dict[str, Any], what: str
) -> None:
    status, message = create_alarm_error(harness, fields)
    assert status == 501
    assert what in message


def test_only_admins_may_use_log_and_test_actions(harness: TelemetryHarness) -> None:
    definition = event_alarm(alarm_actions=["test://", "log://"])
    assert create_alarm_error(harness, definition) == (
        401,
        "You are not authorized to create action: test://",
    )
    assert harness.create_alarm(definition, who="admin")["alarm_actions"] == ["test:", "log:"]


def test_duplicate_actions_are_merged(harness: TelemetryHarness) -> None:
    alarm = harness.create_alarm(event_alarm(ok_actions=["http://no.where", "http://no.where"]))
    assert alarm["ok_actions"] == ["http://no.where"]


def test_signal_urls_are_hidden_from_readers(harness: TelemetryHarness) -> None:
    path = f"/v2/alarms/{harness.create_alarm(event_alarm(ok_actions=[SIGNAL_URL]))['alarm_id']}"
    for more in ("", "/history"):
        assert "rsw1." in harness.alarming("GET", path + more).raw.decode()
        assert "rsw1." not in harness.alarming("GET", path + more, who="demo:reader").raw.decode()
    assert harness.alarming("DELETE", path, who="demo:reader").status == 403


def test_alarm_quota_is_enforced(harness: TelemetryHarness) -> None:
    quota_body = {"project_id": PROJECTS["demo"], "quotas": [{"resource": "alarms", "limit": 1}]}
    assert harness.alarming("POST", "/v2/quotas", quota_body).status == 403
    assert harness.alarming("POST", "/v2/quotas", quota_body, who="admin").body == quota_body
    assert harness.alarming("GET", "/v2/quotas").body == quota_body
    harness.create_alarm(event_alarm())
    status, message = create_alarm_error(harness, event_alarm())
    assert (status, message[:20]) == (403, "Alarm quota exceeded")
    path = f"/v2/quotas/{PROJECTS['demo']}"
    assert harness.alarming("DELETE", path, who="admin").status == 204
    harness.create_alarm(event_alarm())


def test_complex_queries_on_alarms_and_history(harness: TelemetryHarness) -> None:
    for name, severity in (("a", "low"), ("b", "critical"), ("c", "critical")):
        harness.create_alarm(event_alarm(name=name, severity=severity))
    tree = {"and": [{"=": {"severity": "critical"}}, {"not": {"in": {"name": ["b", "d"]}}}]}
    matches = harness.alarming("POST", "/v2/query/alarms", {"filter": json.dumps(tree)}).body
    assert [alarm["name"] for alarm in matches] == ["c"]
    query_body = {
        "orderby": '[{"severity": "DESC"}]',
        "limit": 1,
        "filter": '{"=": {"type": "creation"}}',
    }
    matches = harness.alarming("POST", "/v2/query/alarms/history", query_body).body
    assert [change["severity"] for change in matches] == ["critical"]
    assert harness.alarming("POST", "/v2/query/alarms", {}, who="other").body == []
    # The detail field may contain signal URLs.
    hidden = {"filter": '{">=": {"detail": "{"}}'}
    assert harness.alarming("POST", "/v2/query/alarms/history", hidden).status == 400


@pytest.mark.parametrize(
    ("tree", "status"),
    [
        ({"=": {"shape": "round"}}, 400),
        ({"=": {"enabled": "perhaps"}}, 400),
        ({"=": {"name": "a", "type": "b"}}, 400),
        ({"is": {"name": "a"}}, 400),
        ({"and": [{"=": {"name": "a"}}]}, 400),
        ({">": {"timestamp": "yesterday"}}, 400),
        ({"=~": {"name": "a.*"}}, 501),
        ({"!=": {"project_id": "other"}}, 401),
        ({"=": {"name": ["a"]}}, 400),
        ([], 400),
    ],
)
def test_invalid_filter_is_rejected(harness: TelemetryHarness, tree: Any, status: int) -> None:
    query_body = {"filter": json.dumps(tree)}
    assert harness.alarming("POST", "/v2/query/alarms", query_body).status == status


def test_versions_and_capabilities_are_served(harness: TelemetryHarness) -> None:
    version = harness.alarming("GET", "/", who=None).body["versions"]["values"][0]
    assert (version["id"], version["status"]) == ("v2", "stable")
    assert harness.alarming("GET", "/v2/capabilities/").body["api"]["alarms:query:simple"] is True
    assert harness.alarming("GET", "/v2/alarms", who=None).status == 401


def test_alarm_and_history_sizes_are_limited(harness: TelemetryHarness) -> None:
    """The oldest history entries are dropped, and the newest are kept."""
    long_urls = [f"http://no.where/{'a' * 1000}{number}" for number in range(10)]
    assert create_alarm_error(harness, event_alarm(description="a" * 40_000))[0] == 413
    alarm = harness.create_alarm(event_alarm(ok_actions=long_urls, alarm_actions=long_urls))
    path = f"/v2/alarms/{alarm['alarm_id']}"
    for number in range(20):
        urls = [f"{url}/{number}" for url in long_urls]
        definition = alarm | {"ok_actions": urls, "alarm_actions": urls, "name": str(number)}
        assert harness.alarming("PUT", path, definition).status == 200
    history = harness.alarming("GET", f"{path}/history").body
    assert 10 < len(history) < 15
    assert json.loads(history[0]["detail"])["name"] == "19"


def test_restricted_credentials_cannot_create_or_update_alarms(harness: TelemetryHarness) -> None:
    """An alarm later acts with member rights, which such credentials do not have."""
    unrestricted = on_behalf(PROJECTS["demo"], "someone")
    with_access_rules = msgspec.structs.replace(unrestricted, access_limited=True)
    trusted = msgspec.structs.replace(unrestricted, trust_id="t")
    alarm = harness.create_alarm(event_alarm())
    for method, path in (("PUT", f"/{alarm['alarm_id']}"), ("POST", "")):
        for identity, is_rejected in (
            (with_access_rules, True),
            (trusted, True),
            (unrestricted, False),
        ):
            context = RequestContext(harness.meterd.alarm_policy, identity)
            call_args = (context, method, f"/alarming/v2/alarms{path}", event_alarm())
            assert (harness.run(harness.service.apps.request(*call_args))[0] == 403) is is_rejected


@pytest.mark.parametrize(
    "fields", [{"=": {"severity": []}}, {"=": {"severity": {}}}, {"<": {"enabled": True}}]
)
def test_incomparable_filter_values_are_rejected(harness: TelemetryHarness, fields: Any) -> None:
    query_body = {"filter": json.dumps(fields)}
    assert harness.alarming("POST", "/v2/query/alarms", query_body).status == 400
