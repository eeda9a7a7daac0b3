"""Tests that both verifiers refuse blocks that former validators signed after their epoch."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick import load_genesis
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.wallet.transport.trust_file import save_trust
from tests.unit.network.proofs.epoch_steps import FIRST, make_certificate
from tests.unit.network.proofs.evidence import GENESIS, make_small_chain
from tests.verifier.js_verifier import JsVerifier, encode_base64


@pytest.mark.parametrize(
    ("extra_height", "extra_ms", "is_valid"), [(0, 0, True), (-1, 0, False), (1, -1, False)]
)
def test_block_after_known_end_of_its_epoch_is_refused(
    js_verifier: JsVerifier, tmp_path: Path, extra_height: int, extra_ms: int, is_valid: bool
) -> None:
    receipt = make_small_chain().receipt(2, 0)
    header = receipt.block.header
    last = replace(header, height=header.height + extra_height, time_ms=header.time_ms + extra_ms)
    certificate = make_certificate(last, FIRST.result, 0, 1, 3)
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(GENESIS))
    genesis = load_genesis(tmp_path / "genesis.json")
    get_shared_trust(genesis).extend([EpochStep(last, FIRST.result, certificate, FIRST.members)])
    save_trust(genesis)

    verdict = verify_receipt(receipt, load_genesis(tmp_path / "genesis.json"))

    assert verdict.ok == is_valid
    assert is_valid or "later than the end of epoch 0" in verdict.checks[-1].sentence
    files = {name: (tmp_path / f"{name}.json").read_bytes() for name in ("genesis", "trust")}
    network = {name: encode_base64(content) for name, content in files.items()}
    _, result = js_verifier.ask([network, {"receipt": encode_base64(receipt_to_bytes(receipt))}])
    assert [tuple(check.values()) for check in result["checks"]] == [
        (check.name, check.ok, check.sentence) for check in verdict.checks
    ]
