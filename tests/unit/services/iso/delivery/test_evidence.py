"""Either bank can prove a payment's message to a third party that has only the genesis file."""

import pytest
from typer.testing import CliRunner

from tallystick.cli.receipt.commands import app
from tallystick.network.iso20022.message_proof import (
    MessageProof,
    proof_from_bytes,
    proof_to_bytes,
    verify_message,
)
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.iso.delivery.message_proofs import prove
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.delivery.gateways import (
    make_outbound_payment,
    open_gateways,
    sample_message,
)


@pytest.mark.control("AML R20", "either bank can prove which message belongs to a payment")
async def test_both_banks_prove_same_message_and_tampering_fails(fake_ledger, tmp_path):
    payer, payee, id_ = (
        fake_ledger.get_root_holder(ALDER),
        fake_ledger.get_root_holder(BIRCH),
        b"\1" * 32,
    )
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.sender.hand_over(
            BIRCH, [make_outbound_payment(fake_ledger, payer, payee)]
        )
        with pytest.raises(Refused, match="no interbank message for a settled payment"):
            await alder.books.run_query(prove, alder.vault, [id_])
        fake_ledger.seal(
            fake_ledger.make_transfer(payer, payee, 1250_75, "EUR", id_, payload_root=root)
        )
        await alder.index_and_deliver()
        await birch.index_and_deliver()
        proofs = {
            proof_to_bytes(await hub.books.run_query(prove, hub.vault, [id_]))
            for hub in (alder, birch)
        }
        (content,) = proofs

    proof = proof_from_bytes(content)
    assert proof.document == sample_message().canonical
    verifier = Verifier(fake_ledger.genesis)
    assert verify_message(verifier, proof).ok
    tampered = sample_message(**{"Boulangerie Petit": "Anna Blau"}).canonical
    verdict = verify_message(verifier, MessageProof(tampered, proof.salt, proof.receipt))
    assert (verdict.ok, verdict.failed.name) == (False, "message")

    genesis, file = tmp_path / "genesis.json", tmp_path / "message.json"
    genesis.write_bytes(genesis_to_json(fake_ledger.genesis))
    file.write_bytes(content)
    result = CliRunner().invoke(app, ["verify", str(file), "--genesis", str(genesis)])
    assert result.exit_code == 0, result.output
    for part in (
        "VERIFIED: this message belongs to the payment",
        "1250.75 EUR",
        "Boulangerie Petit",
    ):
        assert part in result.output
    file.write_bytes(content.replace(b"Boulangerie Petit", b"Boulangerie Grand"))
    result = CliRunner().invoke(app, ["verify", str(file), "--genesis", str(genesis)])
    assert (result.exit_code, "proves nothing" in result.output) == (1, True)
