"""Tests of how the stateless checks process a slice of transactions."""

from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_ids, decode, encode
from tallystick.node.core.events import CheckedBody, InvalidBody
from tallystick.node.core.mempool import admission
from tests.unit.node.core.replica_network import ReplicaNetwork


def test_results_keep_their_order_whichever_pass_finds_the_error():
    network = ReplicaNetwork()
    valid = network.pay()
    forged = encode(replace(decode(valid), amount_minor=11))
    raws = [forged, b"junk", valid, encode(network.transfer())]
    ids = body_ids(raws)
    checker = admission.BodyChecker(network.genesis)

    results = checker.check_all(raws, ids)

    assert tuple(result.body_id for result in results) == ids
    assert isinstance(results[2], CheckedBody)
    assert [result.reason for result in results if isinstance(result, InvalidBody)] == [
        RejectReason.BAD_SIGNATURE,
        RejectReason.MALFORMED,
        RejectReason.NO_SIGNATURE,
    ]


def test_slice_is_decoded_before_its_signatures_are_verified(monkeypatch):
    network = ReplicaNetwork()
    raws = [network.pay() for _ in range(3)]
    steps = []

    def record_calls(name, step):
        original = getattr(admission, name)
        monkeypatch.setattr(admission, name, lambda *args: steps.append(step) or original(*args))

    record_calls("decode", "decode")
    record_calls("decode_canonical", "decode")
    record_calls("verify_spend_signature", "verify")

    admission.BodyChecker(network.genesis).check_all(raws, body_ids(raws))

    assert steps == 3 * ["decode"] + 3 * ["verify"]
