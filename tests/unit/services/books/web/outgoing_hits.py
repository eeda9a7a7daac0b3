"""Outgoing payments with sanctions hits, and the gate that decides about their refunds."""

from functools import partial
from types import SimpleNamespace

from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    outgoing_request_key,
)
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.amounts import resolve_ledger_amount
from tallystick.services.iso.screening.block_coverage import CoverageCheck
from tallystick.services.iso.screening.refund_gate import RefundGate
from tallystick.services.iso.screening.screener import MessageScreening
from tests.books.ledgers import ALDER

WAIT_MS = 100_000
MAY_WAIT = int(InstructionOption.MAY_QUEUE | InstructionOption.MAY_HOLD)


def prepare_payment(gateway, creditor, amount_minor, options=MAY_WAIT):
    """Sign a payment of the settlement account, and store its creditor as the gateway does."""
    account, until_ms = gateway.account, gateway.ledger.now_ms + WAIT_MS
    leg = account, gateway.birch, "USD", amount_minor
    raw = gateway.scenario.make_instruction(account, leg, options=options, settle_by_ms=until_ms)
    party = ScreenedParty(creditor, "creditor")
    people = (gateway.vault.get_or_create_person(*party.marks),)
    key = outgoing_request_key(account.account, decode_canonical(raw).id)
    request = ScreeningRequest(key, ALDER, account.account, None, until_ms, people, (party,))
    gateway.run(gateway.database.write_durably(add_requests, gateway.vault, [request]))
    gateway.harness.index_new_blocks()
    return raw


def assess(gateway, raw):
    """Screen a payment as for a node, and return whether it has a hit."""
    payment, digest = decode_canonical(raw), gateway.scenario.digest(raw)
    (leg,) = payment.legs
    to_screen = PaymentToScreen(
        digest, ALDER, payment.account, payment.id, (leg.creditor,), "USD", leg.amount_minor
    )
    screener = gateway.bank.screening.screener
    results = gateway.run(screener.screen([to_screen], gateway.ledger.now_ms, float("inf")))
    gateway.run(screener.flush_findings())
    return results[digest].is_hit


def submit_hit(gateway, name, amount_minor, label="waiting", **options):
    gateway.bank.import_name(name)
    raw = prepare_payment(gateway, name, amount_minor, **options)
    assert assess(gateway, raw)
    gateway.scenario.seal(f"assessed {label}", gateway.flag(raw), raw)
    gateway.work()
    return raw


def fund(gateway, amount_minor):
    gateway.ledger.seal(gateway.ledger.make_issue(gateway.account, amount_minor))


def pass_deadline(gateway):
    gateway.ledger.now_ms += 3 * WAIT_MS
    for _ in range(2):
        gateway.ledger.seal()


def lift_block(gateway, reference, holder=None):
    fields = {"reference": reference, "lift": int(RestrictionFlag.BLOCK_AMOUNT)}
    lift = gateway.scenario.make_restriction(
        gateway.bank.root, holder or gateway.account, 0, **fields
    )
    gateway.scenario.seal("lifted", lift)
    gateway.harness.index_new_blocks()


def build_refund_gate(gateway, reported_height=None):
    """Return a gate that does not wait for screening results."""

    async def fetch_height(_timeout_s):
        return gateway.ledger.ledger.height if reported_height is None else reported_height

    books, payer = gateway.harness.books, gateway.account.account
    screening = MessageScreening(gateway.database, gateway.vault, ALDER, lambda: 2**60)
    coverage = CoverageCheck(books, payer, fetch_height)
    resolve_amount = partial(resolve_ledger_amount, exponents={"USD": 2})
    return RefundGate(screening, books, gateway.vault, ALDER, payer, coverage, resolve_amount)


def store_message(connection, raw, state, status=None):
    """Store the gateway's rows for a payment, with placeholders in the other columns."""
    key = bytes(decode_canonical(raw).id)
    rows = {MESSAGES: {"number": 77, "key": key, "state": int(state)}}
    if status:
        rows[ANSWERS] = {"message": 77, "status": status}
    for table, values in rows.items():
        required = (column for column in table.c if not column.nullable)
        placeholders = {column.name: column.type.python_type() for column in required}
        connection.execute(table.insert().values(placeholders | values))


def read_status(gateway, raw):
    """Return what a status request or a resend gets for a payment whose RJCT is stored."""
    gateway.harness.index_new_blocks()
    row = SimpleNamespace(number=1, key=decode_canonical(raw).id)
    statuses = build_refund_gate(gateway).withhold([(row, None)], {1: Verdict("RJCT")}, True)
    return gateway.run(statuses)[1].status
