"""Either bank can prove a payment's message to a third party that has only the genesis file."""

import pytest
from typer.testing import CliRunner

from tallystick.network.iso20022.message_proof import (
    MessageProof,
    proof_from_bytes,
    proof_to_bytes,
    verify_message,
)
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.iso.interbank.message_proofs import prove
from tallystick.wallet.cli.receipts import app
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.interbank.hubs import handed, hubs, message


@pytest.mark.control("AML R20", "either bank can prove which message belongs to a payment")
async def test_both_banks_show_the_same_message_and_a_changed_one_does_not_verify(town, tmp_path):
    payer, payee, id_ = town.root(ALDER), town.root(BIRCH), b"\1" * 32
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        with pytest.raises(Refused, match="no interbank message for a settled payment"):
            await alder.books.ask(prove, alder.vault, [id_])
        town.seal(town.pays(payer, payee, 1250_75, "EUR", id_, payload_root=root))
        await alder.follow()
        await birch.follow()
        shown = {
            proof_to_bytes(await hub.books.ask(prove, hub.vault, [id_])) for hub in (alder, birch)
        }
        (content,) = shown

    proof = proof_from_bytes(content)
    assert proof.document == message().canonical
    verifier = Verifier(town.genesis)
    assert verify_message(verifier, proof).ok
    other = message(**{"Boulangerie Petit": "Anna Blau"}).canonical
    verdict = verify_message(verifier, MessageProof(other, proof.salt, proof.receipt))
    assert (verdict.ok, verdict.failed.name) == (False, "message")

    genesis, file = tmp_path / "genesis.json", tmp_path / "message.json"
    genesis.write_bytes(genesis_to_json(town.genesis))
    file.write_bytes(content)
    said = CliRunner().invoke(app, ["verify", str(file), "--genesis", str(genesis)])
    assert said.exit_code == 0, said.output
    for part in (
        "VERIFIED: this message belongs to the payment",
        "1250.75 EUR",
        "Boulangerie Petit",
    ):
        assert part in said.output
    file.write_bytes(content.replace(b"Boulangerie Petit", b"Boulangerie Grand"))
    said = CliRunner().invoke(app, ["verify", str(file), "--genesis", str(genesis)])
    assert (said.exit_code, "proves nothing" in said.output) == (1, True)
