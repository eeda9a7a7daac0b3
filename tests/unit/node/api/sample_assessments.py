"""Builds the rules, transfers and assessments of scoring and screening."""

from msgspec.structs import replace

from tallystick.network.wire.transactions import Subject, Transfer
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.node.api.assessment_rules import LedgerAssessmentRules
from tallystick.node.api.dependencies import Network
from tests.unit.node.api.scoring_node import SCORE
from tests.unit.node.core.controls_network import SHOP, ControlsNetwork
from tests.unit.node.core.review_network import BANK, KEY

SCREENING = LimitRow(7, 0, False, 0, 3, if_missing=3, wait_ms=2_000)
SCORING = LimitRow(6, 0, False, 7_000, 2, wait_ms=30)


def make_rules(harness: ControlsNetwork) -> LedgerAssessmentRules:
    return LedgerAssessmentRules(lambda: harness.reader, Network(harness.genesis).digest)


def make_transfer(harness: ControlsNetwork, asset: str = "USD") -> bytes:
    fields = {"account": harness.customer, "creditor": harness.root(SHOP), "amount_minor": 1}
    return harness.build_signed(BANK, Transfer, KEY, asset=asset, **fields)


def make_assessment(harness: ControlsNetwork, payment: bytes, bank: int = BANK) -> bytes:
    """Return an assessment by a bank's root account. Only a fake node accepts its signature."""
    transaction = decode(payment)
    return encode(
        replace(
            SCORE,
            account=harness.root(bank),
            id=Network(harness.genesis).digest(transaction),
            subject=int(Subject.ASSESSMENT),
            valid_until_ms=transaction.valid_until_ms,
        )
    )
