"""Tests `GET /v1/feed` and feed books on a real confidential network."""

import msgspec
import pytest

from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.network.proofs.feed_pages import FEED_PAGE, SIGNED_FEED_SUMMARY, summarize_blocks
from tests.security.raw_client import RawHttpsClient


def get_feed(net, query, caller="bank-b", validator=0):
    entry = net.file.endpoints[validator]
    certificate = (net.folder / "nodes" / entry.name / "keys" / "tls.crt").read_text()
    client = RawHttpsClient("127.0.0.1", int(entry.url.rpartition(":")[2]), certificate)
    return client.call("GET", f"/v1/feed?{query}", token=net.token(caller))


def read_content(reply):
    return bytes(msgspec.msgpack.decode(reply.body, type=BlockRangeResponse).run)


def test_second_validator_signs_same_feed_summary(net):
    page = FEED_PAGE.decode(read_content(get_feed(net, "from=1")))
    reply = get_feed(net, f"from=1&to={len(page.blocks)}&wait_ms=5000", validator=2)
    signed = SIGNED_FEED_SUMMARY.decode(read_content(reply))
    assert signed.summary == summarize_blocks(page.bank, page.blocks)
    assert signed.cosignature.signer != page.cosignatures[0].signer
    assert read_content(get_feed(net, "from=1&to=1000")) == b"\xc0"


@pytest.mark.parametrize(
    ("query", "caller", "status"),
    [
        ("from=1&bank=2", "bank-b", 403),
        ("from=1&bank=2", "regulator", 200),
        ("from=1", "regulator", 400),
        ("from=0", "bank-b", 400),
        ("from=2&to=1", "bank-b", 400),
        ("from=1&to=1025", "bank-b", 400),
        ("from=1&version=2", "bank-b", 400),
    ],
)
def test_feed_route_validates_query_and_caller(net, query, caller, status):
    assert get_feed(net, query, caller).status == status


def test_books_catch_up_after_outage_while_validator_is_down(net, request):
    request.addfinalizer(net.stop_books)
    net.start_books("bank-b")
    net.stop_books("bank-b")
    with net.blocking_wallet("bank-a") as payer:
        payer.pay(net.account("bank-c"), "2.00", "USD")
        payment = payer.pay(net.account("bank-b"), "1.25", "USD")
    net.stop_node("operator-d")  # the one that bank-b's books ask first
    request.addfinalizer(lambda: net.start_node("operator-d"))
    net.start_books("bank-b")
    with net.blocking_wallet("bank-b") as payee:
        (entry,) = payee.history(receipts=True)
    assert entry.receipt.outcome == payment.receipt.outcome
