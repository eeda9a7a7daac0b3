"""Webhooks are delivered only to hosts on the operator's allowlist."""

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books.webhooks.allowlist import Target, addresses_of, target_of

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
def test_a_named_host_is_taken(url, target):
    assert target_of(url, ALLOWED) == target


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
def test_any_other_is_refused_with_its_reason(url, why):
    with pytest.raises(Refused, match=why):
        target_of(url, ALLOWED)


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "10.0.0.7", "169.254.169.254", "::1", "fe80::1", "::ffff:10.0.0.7"]
)
async def test_a_name_that_leads_into_the_own_network_is_refused(address):
    async def resolve(host, port):
        return ["93.184.215.14", address]

    target = Target("hooks.bank.example", 443)
    with pytest.raises(Refused, match="not a public address"):
        await addresses_of(target, ("hooks.bank.example",), resolve)
    named = ("hooks.bank.example", address.removeprefix("::ffff:"))
    assert address in await addresses_of(target, named, resolve)


async def test_a_number_that_is_named_needs_no_resolver():
    assert await addresses_of(Target("127.0.0.1", 9000), ALLOWED, None) == ["127.0.0.1"]
