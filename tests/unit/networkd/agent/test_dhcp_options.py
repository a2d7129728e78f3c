"""Tests that every accepted DHCP option is one that dnsmasq can send."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.runtime.command import PATH
from networkd import dhcp_options

DNSMASQ = shutil.which("dnsmasq", path=PATH)
HELP_LINE = re.compile(r"^ *(\d+) (\S+)$", re.MULTILINE)


@pytest.mark.parametrize(
    ("name", "value", "version", "line"),
    [
        ("tftp-server", "a.b", 4, "option:tftp-server,a.b"),
        ("Router", "10.0.0.1, 10.0.0.2", 4, "option:router,10.0.0.1, 10.0.0.2"),
        ("server-ip-address", "192.0.2.7", 4, "option:server-ip-address,192.0.2.7"),
        ("150", "192.0.2.7", 4, "150,192.0.2.7"),
        ("router", "", 4, "option:router"),
        ("200", "1", 4, "200,1"),
        ("bootfile-name", "1.2", 4, "option:bootfile-name,1.2"),
        ("121", "10.0.0.0/8,10.0.0.1", 4, "121,10.0.0.0/8,10.0.0.1"),
        (
            "bootfile-name",
            "http://a/b?m=${net0/mac}",
            4,
            "option:bootfile-name,http://a/b?m=${net0/mac}",
        ),
        ("dns-server", "[2001:db8::1]", 6, "option6:dns-server,[2001:db8::1]"),
        ("59", "http://a/b", 6, "option6:59,http://a/b"),
    ],
)
def test_known_options_are_rendered_as_config_lines(
    name: str, value: str, version: int, line: str
) -> None:
    """An option is identified by its case-insensitive name or by its number."""
    assert dhcp_options.line(name, value, version) == line


@pytest.mark.parametrize(
    ("name", "value", "version"),
    [
        ("tftp server", "a", 4),
        ("nonsense", "a", 4),
        ("0", "a", 4),
        ("53", "1", 4),
        ("255", "192.0.2.7", 4),
        ("0000000011111", "a", 4),
        ("bootfile-url", "a", 4),
        ("router", "gateway", 4),
        ("150", "server", 4),
        ("ntp-server", "2001:db8::1", 4),
        ("dns-server", "192.0.2.7", 6),
        ("61", "7", 4),
        ("200", "1,2", 4),
        ("classless-static-route", "10.0.0.0/8,10.0.0", 4),
        ("bootfile-name", 'a"b', 4),
        ("bootfile-name", "a\nb", 4),
        ("bootfile-name", "a #b", 4),
    ],
)
def test_invalid_options_are_rejected(name: str, value: str, version: int) -> None:
    """The cases are unknown or reserved options, bad addresses and config injection."""
    with pytest.raises(ValueError):
        dhcp_options.line(name, value, version)


def test_address_of_other_ip_version_raises_other_version() -> None:
    """Tempest and IPv6 clients send these, so they are skipped instead of rejected."""
    with pytest.raises(dhcp_options.OtherVersion):
        dhcp_options.line("server-ip-address", "2015::badd", 4)
    with pytest.raises(ValueError, match="not an IPv4 address") as caught:
        dhcp_options.line("server-ip-address", "server", 4)
    assert caught.type is ValueError


@given(st.text(max_size=40), st.text(max_size=40))
def test_no_input_yields_more_than_one_option(name: str, value: str) -> None:
    """An accepted option contains no line break, quote or comment."""
    try:
        line = dhcp_options.line(name, value, 4)
    except ValueError:
        return
    assert line.isprintable()
    assert not set(line) & set("\"'#\\`")


@pytest.mark.skipif(DNSMASQ is None, reason="dnsmasq is not installed")
@pytest.mark.parametrize(("version", "topic"), [(4, "dhcp"), (6, "dhcp6")])
def test_option_names_match_dnsmasq(version: int, topic: str, tmp_path: Path) -> None:
    """Names and numbers must match, and dnsmasq must accept each rendered option."""
    assert DNSMASQ is not None
    help_output = subprocess.run(
        (DNSMASQ, "--help", topic), capture_output=True, text=True, check=True
    )
    dnsmasq_options = {
        name.lower(): int(number) for number, name in HELP_LINE.findall(help_output.stdout)
    }
    assert dnsmasq_options == dhcp_options.NAMES[version]
    for name, number in dnsmasq_options.items():
        value = "text"
        if number in dhcp_options.ADDRESS_OPTIONS[version]:
            value = "192.0.2.7" if version == 4 else "[2001:db8::1]"
        (tmp_path / "options").write_text(
            f"dhcp-option={dhcp_options.line(name, value, version)}\n"
        )
        command = (DNSMASQ, "--test", f"--conf-file={tmp_path / 'options'}")
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, (name, result.stderr)
