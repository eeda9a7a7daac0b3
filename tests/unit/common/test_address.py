"""Tests for parsing and formatting `HOST:PORT` addresses."""

import pytest

from tallystick.common.address import HostPort, find_address_errors


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("127.0.0.1:0", "127.0.0.1", 0),
        ("relay.bank.example.:65535", "relay.bank.example.", 65_535),
        ("[::1]:7689", "::1", 7_689),
        ("[fe80::1%eth0]:80", "fe80::1%eth0", 80),
    ],
)
def test_address_round_trips(text: str, host: str, port: int) -> None:
    assert HostPort.parse(text) == HostPort(host, port)
    assert str(HostPort(host, port)) == text
    assert find_address_errors("listen", text) == []


def test_ipv6_host_without_brackets_is_accepted() -> None:
    assert str(HostPort.parse("::1:7689")) == "[::1]:7689"


@pytest.mark.parametrize(
    "text",
    ["", "here", ":80", "a:", "a:65536", "a:-1", "[::1]", "http://a:80", "a b:80", "a..b:80"],
)
def test_malformed_address_error_names_setting(text: str) -> None:
    (error,) = find_address_errors("listen", text)
    assert error.startswith(f"listen: {text!r} is not HOST:PORT")
