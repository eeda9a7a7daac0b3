"""At protocol level 2, a payment has the same outcome as before, plus AML findings if its bank may
see them.
"""

from functools import cache

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.proofs.receipts import Bundle2, BundleItem2, without_findings
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import genesis_hash
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.wallet.core.outcomes import Rejected, Settled, headroom_minor
from tallystick.wallet.core.signed_transaction import Signed, unseal
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.response_checks import Checker
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, Town
from tests.books.waiting import waiting_town


@cache
def raised() -> Town:
    """Return a ledger whose last block has one settled payment and one stopped by an AML rule."""
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 30_000_00))
    town.raise_level()
    town.seal(town.pays(alice, bob, 10_00), town.pays(alice, bob, CAP_MINOR + 1))
    return town


def bundled(index: int) -> tuple[Bundle2, BundleItem2, Signed]:
    """Return the bundle that the payer's bank gets for one payment, its item, and the signed
    transaction.
    """
    town = raised()
    height = len(town.blocks)
    bundle = Checker(town.genesis).bundle("node", LedgerReader(town.ledger).bundle(height, [index]))
    assert isinstance(bundle, Bundle2)
    digester = Digester(Domain(town.ledger.chain, genesis_hash(town.genesis)))
    (item,) = bundle.items
    return bundle, item, unseal(town.records[-1].bodies[index], digester)


def test_a_settled_payment_says_what_the_rules_left() -> None:
    bundle, item, signed = bundled(0)
    outcome = Checker(raised().genesis).bundle_item("node", bundle, item, signed)
    assert isinstance(outcome, Settled)
    assert outcome.amount_minor == 10_00
    assert [each.rule for each in outcome.findings] == ["R01", "R04"]
    assert headroom_minor(outcome) == CAP_MINOR - 10_00


def test_a_rejected_payment_names_the_rule_also_where_no_findings_are_shown() -> None:
    receipt = without_findings(LedgerReader(raised().ledger).receipt(len(raised().blocks), 1))
    outcome = Checker(raised().genesis).receipt_of_place("node", receipt_to_document(receipt))
    assert isinstance(outcome, Rejected)
    assert (outcome.reason.code, outcome.findings) == ("CAP_PER_PAYMENT", ())


def test_findings_that_the_receipt_does_not_commit_to_are_not_believed() -> None:
    bundle, item, signed = bundled(0)
    false = replace(item, findings=bundled(1)[1].findings)
    with pytest.raises(Untrusted, match="findings that do not match the receipt's hash"):
        Checker(raised().genesis).bundle_item("node", bundle, false, signed)


def test_an_end_in_a_later_block_is_believed_without_the_bytes_in_that_block() -> None:
    """This is the response when a previously held payment is resubmitted as part of a batch."""
    stage = waiting_town()
    town, began, ended = stage.town, stage.began["released"], stage.ended["released"]
    digester = Digester(Domain(town.ledger.chain, genesis_hash(town.genesis)))
    signed = unseal(town.records[began.height - 1].bodies[began.index], digester)
    raw = LedgerReader(town.ledger).bundle(ended.height, [ended.index])
    checker = Checker(town.genesis)
    bundle = checker.bundle("node", raw)
    (item,) = bundle.items
    assert isinstance(checker.bundle_item("node", bundle, item, signed), Settled)
    with pytest.raises(Untrusted, match="do not match the block's roots"):
        checker.bundle_item("node", bundle, replace(item, transaction_path=(bytes(32),)), signed)
