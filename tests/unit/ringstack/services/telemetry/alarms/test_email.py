"""Tests of `mailto:` alarm actions against a real SMTP server with TLS and authentication."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from msgspec.structs import asdict, replace

from core.errors import Refused
from core.settings.smtp import SmtpSettings
from ringstack.cli.main import main
from ringstack.services.telemetry.mailer import HOUR_US, Mail, Mailer
from tests.support.servers.smtp_server import PASSWORD, SmtpServer
from tests.support.services.alarm_definitions import metric_alarm
from tests.support.services.telemetry_harness import TelemetryHarness
from tests.support.watched_metrics import WatchedMetrics
from tests.unit.ringstack.services.telemetry.alarm_actions import HIGH, failed_actions

ACTION = "mailto:ops@example.org"


@pytest.fixture
def smtp(harness: TelemetryHarness, tmp_path: Path) -> Iterator[SmtpServer]:
    with contextlib.closing(SmtpServer(harness.loop, tmp_path)) as server:
        harness.meterd.mailer.settings = server.settings
        yield server
    vars(harness.meterd.mailer).update(vars(Mailer()))


def fire(harness: TelemetryHarness, metrics: WatchedMetrics, **fields: Any) -> dict[str, Any]:
    alarm = harness.create_alarm(metric_alarm(alarm_actions=[ACTION], **fields))
    metrics.values = (60, 51.31962818418758)
    harness.evaluate_alarms()
    return alarm


def test_message_is_readable_retried_and_not_repeated(
    harness: TelemetryHarness, metrics: WatchedMetrics, smtp: SmtpServer
) -> None:
    smtp.replies = ["451 Try again"]
    alarm = fire(harness, metrics, repeat_actions=True)
    assert smtp.received == []
    for _ in range(3):
        harness.evaluate_alarms()
    [(recipients, message)] = smtp.received
    assert (recipients, message["Subject"]) == (["ops@example.org"], "[Ringstack] Alarm: busy")
    for text in ("is above 50 for 2 minutes", "The value was 51.3.", f"/alarm/{alarm['alarm_id']}"):
        assert text in message.get_content()
    assert failed_actions(harness, alarm) == []


@pytest.mark.parametrize(
    "name", ["é\r\nBcc: b@evil.test\r\n\r\n.\r\n", "=?utf-8?q?a=0D=0ABcc:_b@evil.test?="]
)
def test_alarm_name_cannot_add_headers(
    harness: TelemetryHarness, metrics: WatchedMetrics, smtp: SmtpServer, name: str
) -> None:
    fire(harness, metrics, name=name)
    [(recipients, message)] = smtp.received
    assert (recipients, message["Bcc"]) == (["ops@example.org"], None)
    assert message["Auto-Submitted"] == "auto-generated"


def test_invalid_recipients_are_rejected(harness: TelemetryHarness, smtp: SmtpServer) -> None:
    harness.meterd.mailer.settings = replace(smtp.settings, allowed_domains=("Example.org",))
    for address in (
        *("", "a", "a@example.org\n", "a@example.org,b@example.org", "a@example.org?bcc=b@c"),
        *("a%evil.test@example.org", '"a@evil.test"@example.org', "a@evil.test", "é@example.org"),
        *("a@example.org>\r\nRCPT TO:<b@example.org", "a@example.org.evil.test"),
    ):
        definition = metric_alarm(alarm_actions=[f"mailto:{address}"])
        assert harness.alarming("POST", "/v2/alarms", definition).status == 400, address
    harness.create_alarm(metric_alarm(alarm_actions=["MAILTO:o'neil+a@example.ORG"]))


def test_alarm_outlives_its_mail_server(
    harness: TelemetryHarness, metrics: WatchedMetrics, smtp: SmtpServer
) -> None:
    """New actions are rejected with the remedy, but the existing alarm can be disabled."""
    definition = metric_alarm(alarm_actions=[ACTION])
    alarm = harness.create_alarm(definition)
    harness.meterd.mailer.settings = SmtpSettings()
    assert "[smtp]" in str(harness.alarming("POST", "/v2/alarms", definition).body)
    metrics.values = HIGH
    harness.evaluate_alarms()
    assert ("[smtp]" in failed_actions(harness, alarm)[0]["reason"], smtp.logins) == (True, 0)
    path = f"/v2/alarms/{alarm['alarm_id']}"
    assert harness.alarming("PUT", path, definition | {"enabled": False}).status == 200
    assert harness.alarming("PUT", path, definition | {"ok_actions": [ACTION]}).status == 400


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"password": f"wrong-{PASSWORD}"}, "rejected the cloud's login (SMTP 535)"),
        ({"ca_file": ""}, "has an untrusted certificate"),
        ({}, "rejected the recipient (SMTP 550)"),
    ],
)
def test_owner_sees_permanent_failures(
    harness: TelemetryHarness,
    metrics: WatchedMetrics,
    smtp: SmtpServer,
    caplog: pytest.LogCaptureFixture,
    changes: dict[str, str],
    reason: str,
) -> None:
    harness.meterd.mailer.settings = replace(smtp.settings, **changes)
    smtp.replies = ["550 No such user on mail.internal"]
    with caplog.at_level(logging.DEBUG, "ringstack"):
        alarm = fire(harness, metrics)
    assert failed_actions(harness, alarm) == [
        {"action": ACTION, "reason": f"the mail server {reason}"}
    ]
    assert ("e-mail not sent" in caplog.text, PASSWORD in caplog.text) == (True, False)
    assert bool(smtp.logins) == ("ca_file" not in changes)


def test_limits_apply_per_project_and_recipient(harness: TelemetryHarness, tmp_path: Path) -> None:
    """The server uses implicit TLS."""
    with contextlib.closing(SmtpServer(harness.loop, tmp_path, "tls")) as server:
        limits = {"project_messages_per_hour": 2, "recipient_messages_per_hour": 1}
        mailer = Mailer(replace(server.settings, **limits))

        def send(project_id: str, name: str, now_us: int = 0) -> None:
            mail = Mail(f"{name}@example.org", "subject", "text", "id", now_us)
            harness.run(mailer.send(project_id, "", mail, now_us))

        send("first", "a")
        with pytest.raises(Refused, match="recipient_messages_per_hour"):
            send("first", "A+tag")
        send("first", "b")
        with pytest.raises(Refused, match="project_messages_per_hour"):
            send("first", "c")
        send("second", "a")
        send("first", "a", HOUR_US)
        assert len(server.received) == 4


def test_operator_can_send_a_test_message(
    harness: TelemetryHarness, smtp: SmtpServer, tmp_path: Path
) -> None:
    variables = {
        f"RINGSTACK_SMTP_{name.upper()}": str(value)
        for name, value in asdict(smtp.settings).items()
        if value
    }
    words = ["meter", "test-email", "ops@example.org", "--data", str(tmp_path / "data")]
    command: Any = main.get_command(None, words.pop(0))  # type: ignore[arg-type]
    smtp.replies = ["550 Relaying denied"]
    failed, sent = (
        harness.run(asyncio.to_thread(CliRunner().invoke, command, words, env=variables))
        for _ in range(2)
    )
    assert "Relaying denied" in str(failed.exception)
    assert (sent.exit_code, len(smtp.received)) == (0, 1)


def test_password_requires_tls() -> None:
    with pytest.raises(ValueError, match="require TLS"):
        SmtpSettings("mail", security="none", user="a", password="b", sender="a@example.org")


def test_private_webhook_names_the_setting(harness: TelemetryHarness) -> None:
    definition = metric_alarm(alarm_actions=["http://10.0.0.1/"])
    assert "webhooks.allow" in str(harness.alarming("POST", "/v2/alarms", definition).body)
