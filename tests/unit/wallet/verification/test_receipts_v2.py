"""At protocol level 2, a payment has the same outcome as before, plus AML findings if its bank may
see them.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.receipts import Bundle2, BundleItem2, strip_findings
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import genesis_hash
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.wallet.core.outcomes import Rejected, Settled, headroom_minor
from tallystick.wallet.core.signed_transaction import Signed, decode_signed
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.response_checks import Checker
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import CAP_MINOR
from tests.unit.wallet.books_network import build_level_2_ledger


def load_bundle_item(index: int) -> tuple[Bundle2, BundleItem2, Signed]:
    """Return the bundle that the payer's bank gets for one payment, its item, and the signed
    transaction.
    """
    fake_ledger = build_level_2_ledger()
    height = len(fake_ledger.blocks)
    bundle = Checker(fake_ledger.genesis).bundle(
        "node", LedgerReader(fake_ledger.ledger).build_bundle(height, [index])
    )
    assert isinstance(bundle, Bundle2)
    digester = Digester(Domain(fake_ledger.ledger.chain, genesis_hash(fake_ledger.genesis)))
    (item,) = bundle.items
    return bundle, item, decode_signed(fake_ledger.records[-1].bodies[index], digester)


def test_settled_outcome_has_findings_and_remaining_limit() -> None:
    bundle, item, signed = load_bundle_item(0)
    outcome = Checker(build_level_2_ledger().genesis).bundle_item("node", bundle, item, signed)
    assert isinstance(outcome, Settled)
    assert outcome.amount_minor == 10_00
    assert [finding.rule for finding in outcome.findings] == ["R01", "R04"]
    assert headroom_minor(outcome) == CAP_MINOR - 10_00


def test_rejection_names_rule_without_findings() -> None:
    receipt = strip_findings(
        LedgerReader(build_level_2_ledger().ledger).receipt(len(build_level_2_ledger().blocks), 1)
    )
    outcome = Checker(build_level_2_ledger().genesis).receipt_of_place(
        "node", receipt_to_document(receipt)
    )
    assert isinstance(outcome, Rejected)
    assert (outcome.reason.code, outcome.findings) == ("CAP_PER_PAYMENT", ())


def test_findings_that_do_not_match_commitment_are_not_trusted() -> None:
    bundle, item, signed = load_bundle_item(0)
    forged_item = replace(item, findings=load_bundle_item(1)[1].findings)
    with pytest.raises(Untrusted, match="findings that do not match the receipt's hash"):
        Checker(build_level_2_ledger().genesis).bundle_item("node", bundle, forged_item, signed)


def test_final_outcome_in_later_block_verifies_without_body() -> None:
    """This is the response when a previously held payment is resubmitted as part of a batch."""
    scenario = build_held_payment_scenario()
    fake_ledger, held_outcome, final_outcome = (
        scenario.fake_ledger,
        scenario.began["released"],
        scenario.ended["released"],
    )
    digester = Digester(Domain(fake_ledger.ledger.chain, genesis_hash(fake_ledger.genesis)))
    signed = decode_signed(
        fake_ledger.records[held_outcome.height - 1].bodies[held_outcome.index], digester
    )
    raw = LedgerReader(fake_ledger.ledger).build_bundle(final_outcome.height, [final_outcome.index])
    checker = Checker(fake_ledger.genesis)
    bundle = checker.bundle("node", raw)
    (item,) = bundle.items
    assert isinstance(checker.bundle_item("node", bundle, item, signed), Settled)
    with pytest.raises(Untrusted, match="do not match the block's roots"):
        checker.bundle_item("node", bundle, replace(item, transaction_path=(bytes(32),)), signed)
