"""Webhooks are delivered only to hosts on the operator's allowlist."""

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books.webhooks.allowlist import (
    Target,
    resolve_allowed_addresses,
    validate_webhook_url,
)

ALLOWED = ("hooks.bank.example", "shop.example:8443", "127.0.0.1:9000", "internal.example")


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("https://hooks.bank.example/paid?x=1", Target("hooks.bank.example", 443)),
        ("https://HOOKS.bank.example./paid", Target("hooks.bank.example", 443)),
        ("https://hooks.bank.example:8443/", Target("hooks.bank.example", 8443)),
        ("https://shop.example:8443/", Target("shop.example", 8443)),
        ("https://127.0.0.1:9000/", Target("127.0.0.1", 9000)),
    ],
)
def test_allowlisted_url_is_accepted(url, target):
    assert validate_webhook_url(url, ALLOWED) == target


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("http://hooks.bank.example/", "https"),
        ("https://user:word@hooks.bank.example/", "credentials"),
        ("https://hooks.bank.example#x", "https"),
        ("https://other.example/", "operator"),
        ("https://shop.example/", "operator"),
        ("https://127.0.0.1/", "operator"),
        ("https://hooks.bank.example.evil.example/", "operator"),
        ("https://hooks.bank.example:port/", "not a valid URL"),
        ("https://hooks bank/", "printable ASCII"),
        ("https://hööks.example/", "printable ASCII"),
        ("https://hooks.bank.example/" + "x" * 1_024, "at most"),
        ("", "https"),
    ],
)
def test_other_url_is_refused_with_reason(url, why):
    with pytest.raises(Refused, match=why):
        validate_webhook_url(url, ALLOWED)


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "10.0.0.7", "169.254.169.254", "::1", "fe80::1", "::ffff:10.0.0.7"]
)
async def test_host_resolving_to_private_address_is_refused(address):
    async def resolve(host, port):
        return ["93.184.215.14", address]

    target = Target("hooks.bank.example", 443)
    with pytest.raises(Refused, match="not a public address"):
        await resolve_allowed_addresses(target, ("hooks.bank.example",), resolve)
    allowlist = ("hooks.bank.example", address.removeprefix("::ffff:"))
    assert address in await resolve_allowed_addresses(target, allowlist, resolve)


async def test_allowlisted_ip_address_needs_no_resolver():
    assert await resolve_allowed_addresses(Target("127.0.0.1", 9000), ALLOWED, None) == [
        "127.0.0.1"
    ]
