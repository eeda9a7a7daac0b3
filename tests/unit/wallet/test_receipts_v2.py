"""At protocol level 2, a payment has the same outcome as before, plus AML findings if its bank may
see them.
"""

from functools import cache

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
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, FakeLedger
from tests.books.waiting import build_held_payment_scenario


@cache
def build_level_2_ledger() -> FakeLedger:
    """Return a ledger whose last block has one settled payment and one stopped by an AML rule."""
    town = FakeLedger()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.make_issue(alice, 30_000_00))
    town.raise_level()
    town.seal(town.make_transfer(alice, bob, 10_00), town.make_transfer(alice, bob, CAP_MINOR + 1))
    return town


def load_bundle_item(index: int) -> tuple[Bundle2, BundleItem2, Signed]:
    """Return the bundle that the payer's bank gets for one payment, its item, and the signed
    transaction.
    """
    town = build_level_2_ledger()
    height = len(town.blocks)
    bundle = Checker(town.genesis).bundle(
        "node", LedgerReader(town.ledger).build_bundle(height, [index])
    )
    assert isinstance(bundle, Bundle2)
    digester = Digester(Domain(town.ledger.chain, genesis_hash(town.genesis)))
    (item,) = bundle.items
    return bundle, item, decode_signed(town.records[-1].bodies[index], digester)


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
    town, held_outcome, final_outcome = (
        scenario.town,
        scenario.began["released"],
        scenario.ended["released"],
    )
    digester = Digester(Domain(town.ledger.chain, genesis_hash(town.genesis)))
    signed = decode_signed(
        town.records[held_outcome.height - 1].bodies[held_outcome.index], digester
    )
    raw = LedgerReader(town.ledger).build_bundle(final_outcome.height, [final_outcome.index])
    checker = Checker(town.genesis)
    bundle = checker.bundle("node", raw)
    (item,) = bundle.items
    assert isinstance(checker.bundle_item("node", bundle, item, signed), Settled)
    with pytest.raises(Untrusted, match="do not match the block's roots"):
        checker.bundle_item("node", bundle, replace(item, transaction_path=(bytes(32),)), signed)
