"""Tests of the session's idle timeout, with a fake clock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ringstack.dashboard.app import Console
from ringstack.dashboard.cookies import REFRESH_COOKIE
from ringstack.dashboard.login_links import LoginLinks
from tests.support.services.console_harness import ADDRESS, ConsoleHarness, ConsoleUser

PAGE = "/console/account"
LINK = {"accept": "text/html", "referer": f"{ADDRESS}/console/overview"}


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("renewal"))
    yield harness
    harness.close()


def is_logged_in(user: ConsoleUser) -> bool:
    return user.get(PAGE).path == PAGE


def test_session_in_use_lasts_twelve_hours(harness: ConsoleHarness) -> None:
    """It also survives a project switch and restarts of the console."""
    admin = ConsoleUser(harness)
    admin.post("/console/project", project=admin.get(PAGE).values("//option[.='demo']/@value"))
    admin.headers = LINK
    for _ in range(14):
        harness.env.advance(51 * 60)
        harness.console = Console(harness.console_context._replace(tickets=LoginLinks(harness.env)))
        assert admin.get(PAGE).values("//option[@selected]/text()") == ["demo"]
    assert admin.renewal_key == ""
    harness.env.advance(7 * 60)
    assert not is_logged_in(admin)


def test_background_requests_do_not_renew(harness: ConsoleHarness) -> None:
    user = ConsoleUser(harness, "demo", "demo")
    token = user.token
    harness.env.advance(59 * 60)
    for headers in (
        {**LINK, "accept": "*/*"},
        {**LINK, "referer": ADDRESS + PAGE},
        {**LINK, "referer": "http://cloud.test:8080/console/overview"},
        {**LINK, "cookie": f"{REFRESH_COOKIE}=1"},
    ):
        user.headers = headers
        assert (is_logged_in(user), user.token) == (True, token)
    harness.env.advance(60)
    user.headers = LINK
    assert not is_logged_in(user)


def test_keep_alive_renews_when_due_and_logout_ends_all_tokens(harness: ConsoleHarness) -> None:
    user, other_tab = ConsoleUser(harness, "demo", "demo"), ConsoleUser(harness, "demo", "demo")
    other_tab.token, other_tab.renewal_key = user.token, user.renewal_key
    assert 240 < int(user.post("/console/keep-alive").text) <= 300
    assert user.token == other_tab.token
    harness.env.advance(30 * 60)
    assert user.get(PAGE).values("//body/@data-renewal-due") == ["0"]
    assert user.post("/console/keep-alive", shown_in="another.project").status == 409
    assert 240 < int(user.post("/console/keep-alive").text) <= 300
    assert user.token != other_tab.token
    assert is_logged_in(other_tab)
    user.post("/console/logout")
    assert (user.token, user.renewal_key) == ("", "")
    assert not is_logged_in(other_tab)


def test_password_change_during_a_renewal_starts_a_renewable_session(
    harness: ConsoleHarness,
) -> None:
    admin = ConsoleUser(harness)
    harness.call_api(
        admin, "POST", "/identity/v3/users", {"user": {"name": "ana", "password": "old secret"}}
    )
    user = ConsoleUser(harness, "ana", "old secret")
    user.headers = LINK
    harness.env.advance(50 * 60)
    assert (
        "was changed"
        in user.post(PAGE, old="old secret", password="new secret", again="new secret").main
    )
    for _ in range(2):
        harness.env.advance(50 * 60)
        assert is_logged_in(user)


def test_login_link_of_an_ordinary_token_is_not_renewable(harness: ConsoleHarness) -> None:
    user = ConsoleUser(harness, "demo", "demo")
    user.headers = {"x-auth-token": user.token}
    ticket = user.post("/console/ticket").text.partition("ticket=")[2].rstrip('"}')
    user.headers = LINK
    assert user.post("/console/enter", ticket=ticket).path == "/console/overview"
    assert user.renewal_key == ""
    harness.env.advance(50 * 60)
    assert is_logged_in(user)
    harness.env.advance(10 * 60)
    assert not is_logged_in(user)


def test_expired_password_stops_renewal(harness: ConsoleHarness) -> None:
    """The harness expires passwords after 90 days."""
    body = {"user": {"name": "ben", "password": "a password"}}
    harness.call_api(ConsoleUser(harness), "POST", "/identity/v3/users", body)
    ahead_us = harness.env.ahead_us
    harness.env.advance(90 * 86_400 - 600)
    user = ConsoleUser(harness, "ben", "a password")
    token, user.headers = user.token, LINK
    harness.env.advance(50 * 60)
    assert (is_logged_in(user), user.token) == (True, token)
    harness.env.ahead_us = ahead_us
