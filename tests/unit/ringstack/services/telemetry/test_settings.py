"""Tests of the operator's metering settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.errors import Refused
from ringstack.services.telemetry.settings import FILE, SettingsFile, dump_settings, parse_settings


def test_printed_settings_can_be_parsed_again() -> None:
    settings = parse_settings(
        "servers: {meters: [cpu]}\nother_policies: {cpu: low}\nwebhooks: {allow: [10.0.0.0/8]}"
    )
    assert parse_settings(dump_settings(settings)) == settings
    assert settings.servers.meters == ("cpu",)
    assert (settings.policy_of("cpu"), settings.policy_of("vcpus")) == ("low", "metering")


@pytest.mark.parametrize(
    ("written", "told"),
    [
        (
            "servers:\n  interval: 5",
            "line 2: servers.interval: the interval must be an integer from 10 to 3600",
        ),
        ("levels:\n  meters:\n    - cpu", "line 3: levels.meters.0: meter 'cpu' is not valid here"),
        ("\nmeters: all", "line 2: meters: extra keys not allowed"),
        ("webhooks: {allow: [10.0.0.1/8]}", "line 1: webhooks.allow.0: 10.0.0.1/8 has host bits"),
        ("a: 1\nb: [", "line 2: "),
        (
            "archive_policy: {aggregation_methods: [[mean]], definition: []}",
            "line 1: archive_policy.aggregation_methods.0: unknown aggregation method",
        ),
        ("servers: {interval: 2026-13-01}", "a value cannot be read: month must be in"),
        ("archive_policy:\n  definition: []", "line 1: archive_policy.aggregation_methods: requ"),
    ],
)
def test_error_names_the_offending_line(written: str, told: str) -> None:
    with pytest.raises(Refused) as refused:
        parse_settings(written)
    assert refused.value.message.startswith(told)


def test_invalid_file_keeps_the_previous_settings(tmp_path: Path) -> None:
    settings, file = SettingsFile(tmp_path), tmp_path / FILE
    assert settings.current().servers.interval_s == 60
    file.write_text("servers: {interval: 30}")
    assert settings.current().servers.interval_s == 30
    file.write_text("servers: {interval: never}")
    assert settings.current().servers.interval_s == 30
