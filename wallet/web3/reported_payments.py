"""Parses the payments in the books service's JSON-RPC results, and rebuilds them from receipts.

A result says only where a payment is, which of its legs the caller sees, and which addresses stand
for their accounts. `VerifiedReads` verifies those addresses.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple, TypeVar

from tallystick.network.ethereum import erc20
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.hex_encoding import parse_data, parse_quantity
from tallystick.network.ethereum.json_objects import ZERO_ADDRESS
from tallystick.network.ethereum.ledger_port import LEG_STRIDE, EthereumPayment
from tallystick.network.proofs.payment_events import PaymentKind, decode_payment_event
from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.web3.receipt_lookup import Place

T = TypeVar("T")
PAYER, PAYEE = 1, 2
"""Indexes of the payer and the payee in an event's topics."""
_MISMATCH: Final = "the books service returned a payment that does not match its receipt"


class ReportedLeg(NamedTuple):
    """A leg's index in its transaction, and the address that is reported for its payee."""

    number: int
    payee: bytes


@dataclass(frozen=True, slots=True)
class ReportedPayment:
    """The fields of a reported payment that are needed to verify it."""

    digest: bytes
    payer: bytes | None
    """The payer's address, or None if the result has none."""
    legs: Sequence[ReportedLeg]
    """Empty for a receipt without events."""


@dataclass(frozen=True, slots=True)
class Proven:
    """A payment verified against its receipt, with the account ids behind its addresses."""

    payment: EthereumPayment
    payer: bytes
    payee: bytes
    """The payee of the first leg, or zeros for a redemption."""
    owners: frozenset[tuple[bytes, bytes]]
    """Every (account, address) pair that remains to be verified."""


def rebuild_from_receipt(reported: ReportedPayment, receipt: Receipt | None) -> Proven:
    """Rebuild a reported payment from its verified receipt, or raise `Untrusted`."""
    if receipt is None or receipt.outcome.digest != reported.digest:
        raise Untrusted(_MISMATCH)
    outcome = receipt.outcome
    header = receipt.block.header
    event = decode_payment_event(decode(receipt.transaction), outcome)
    legs = {leg.number: leg for leg in event.legs}
    is_settled = outcome.status == Status.SETTLED
    leg_numbers = [reported_leg.number for reported_leg in reported.legs]
    # The reported legs must be distinct legs of the receipt, in ascending order.
    if not legs or leg_numbers != sorted(legs.keys() & leg_numbers):
        raise Untrusted(_MISMATCH)
    # Status 0 would mean failure, but the payment may still settle.
    if not outcome.final:
        raise Untrusted("the books service reported a held payment as final")
    if is_settled and not reported.legs:
        raise Untrusted("the books service returned a settled payment without its event")
    lowest_number = min(legs)
    default_leg = ReportedLeg(lowest_number, legs[lowest_number].payee or NO_ACCOUNT)
    reported_legs = reported.legs or [default_leg]
    first_leg = legs[reported_legs[0].number]
    payments = [
        EthereumPayment(
            digest=reported.digest,
            height=outcome.height,
            index=outcome.index,
            link=compute_link(header, receipt.block.result),
            time_ms=header.time_ms,
            payer=reported.payer or first_leg.payer,
            payee=ZERO_ADDRESS if event.kind is PaymentKind.REDEMPTION else payee,
            asset=legs[number].asset,
            amount_minor=legs[number].amount_minor,
            settled=is_settled,
            issued=event.kind is PaymentKind.ISSUANCE,
            leg=number,
            reason=outcome.reason,
        )
        for number, payee in reported_legs
    ]
    owners: set[tuple[bytes, bytes]] = {(first_leg.payer, payments[0].payer)}
    for number, payee_address in reported_legs:
        if payee_account := legs[number].payee:
            owners.add((payee_account, payee_address))
    payment = replace(payments[0], further_legs=tuple(payments[1:]))
    return Proven(payment, first_leg.payer, first_leg.payee or NO_ACCOUNT, frozenset(owners))


def parse_receipt(document: Any) -> ReportedPayment:
    legs = [_parse_leg(log) for log in document["logs"]]
    digest = parse_data(document["transactionHash"], "hash", 32)
    return ReportedPayment(digest, parse_data(document["from"], "from", 20), legs)


def parse_transaction(document: Any) -> ReportedPayment:
    (payee,) = erc20.decode_call(parse_data(document["input"], "input")).addresses
    leg = ReportedLeg(parse_quantity(document.get("leg", 0), "leg"), payee)
    digest = parse_data(document["hash"], "hash", 32)
    return ReportedPayment(digest, parse_data(document["from"], "from", 20), [leg])


def parse_log(document: Any) -> ReportedPayment:
    """Parse a `Transfer` event."""
    payer = _topic_to_address(document["topics"][PAYER])
    digest = parse_data(document["transactionHash"], "hash", 32)
    return ReportedPayment(digest, None if payer == ZERO_ADDRESS else payer, [_parse_leg(document)])


def parse_position(document: Any) -> Place:
    """Parse the position of a receipt, transaction or event."""
    return (
        parse_quantity(document["blockNumber"], "height"),
        parse_quantity(document["transactionIndex"], "index"),
    )


def parse_or_raise(parse: Callable[[Any], T], document: Any) -> T:
    """Apply one of this module's parsers, or raise `Untrusted` if the document is malformed."""
    try:
        return parse(document)
    except (AttributeError, LookupError, TypeError, ValueError, RpcError):
        raise Untrusted("the books service returned a malformed payment") from None


def _parse_leg(log: Any) -> ReportedLeg:
    number = parse_quantity(log.get("logIndex", 0), "logIndex") // LEG_STRIDE
    return ReportedLeg(number, _topic_to_address(log["topics"][PAYEE]))


def _topic_to_address(topic: Any) -> bytes:
    return parse_data(topic, "topic", 32)[12:]
