"""The JavaScript verifier accepts the large view numbers that follow a disaster recovery."""

from tallystick.consensus.accountability.double_sign_guard import VIEWS_PER_GENERATION
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tests.unit.node.maintenance.disaster.disaster_network import DisasterNetwork
from tests.verifier.js_verifier import JsVerifier


def test_receipt_issued_after_disaster_recovery_verifies(js_verifier: JsVerifier) -> None:
    network = DisasterNetwork("pbft", real_keys=True)
    network.recover()
    network.start_all(range(4))
    network.settle(network.pay())
    reader = network.get_replica(0).reader
    receipt = reader.receipt(reader.height, 0)
    assert receipt.block.certificate.view > VIEWS_PER_GENERATION
    (result,) = js_verifier.verify_files(
        genesis_to_json(network.genesis), [receipt_to_bytes(receipt)]
    )
    assert result["ok"]
