"""Example transactions of protocol level 4 and later, with valid and forged proofs of them.

The quorum signs all receipts, including the forged ones.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Cause, Receipt2, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import BY_CODE
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ChangePolicy,
    ExtendDay,
    Instruction,
    Leg,
    LinkCustomer,
    ManageQueue,
    NewRole,
    Redeem,
    ReplaceSeed,
    Resolve,
    Restrict,
    Seize,
    SetCalendar,
    Transaction,
)
from tallystick.network.wire.transactions.codec import body_id, encode
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.queues import BusinessDay
from vectors.examples import CREATED_MS, Network, common_fields, example_payment
from vectors.receipts import Example, ReceiptBuilder
from vectors.receipts_v2 import A_DAY_LATER, ALLOWED, OVER, receipt2, sealed

SETTLE_BY_MS: Final = CREATED_MS + 7 * 86_400_000
TOO_LATE: Final[dict[str, Any]] = {"time_ms": SETTLE_BY_MS + 1}
ORDER: Final = b"\x0d" * 32
"""The hash of a legal order."""
DAY: Final = BusinessDay(
    2023_11_15, *(1_700_006_400_000 + at * 3_600_000 for at in (7, 16, 17, 18))
)


class Cast:
    """One signed transaction of each kind and form. Bank A is the sender unless stated."""

    def __init__(self, network: Network) -> None:
        self.network = network
        central, bank_a, bank_b = (network.account(each) for each in (1, 2, 3))
        self.customer, self.seller = customer, seller = network.account(2, 1), network.account(3, 1)
        rows = (LimitRow(1, 4, True, 250_000, 3, visible=True), LimitRow(2, 0, False, 9, 2, 1, 300))
        self.policy = self._sign(
            ChangePolicy, 0xB4, for_bank=True, limits=(), tiers=(), assets=(),
            roles=(NewRole("attester", customer, 0, ZERO),),
            limit_sets=(LimitSet("USD", 1, NO_ACCOUNT, rows, ZERO),),
        )  # fmt: skip
        self.link = self._sign(LinkCustomer, 0xB5, customer=b"\xc5" * 32, holders=(customer,))
        self.restriction = self._sign(
            Restrict, 0xB6, holder=customer, whole_customer=False, by_authority=False,
            reference=ORDER, add=18, lift=1, asset="USD", amount_minor=50_000,
        )  # fmt: skip
        self.seizure = self._sign(
            Seize, 0xB7, holder=customer, creditor=central, asset="USD", amount_minor=50_000,
            by_authority=True, reference=ORDER,
        )  # fmt: skip
        shares = Leg(bank_a, seller, "USD", 9_000), Leg(bank_a, bank_b, "USD", 1_000)
        self.split = self._sign(Instruction, 0xB8, legs=shares, request=b"\xb0" * 32)
        self.reviewed = self.changed(self.split, options=1, settle_by_ms=SETTLE_BY_MS)
        whole = {"legs": (Leg(bank_a, seller, "USD", 12_000),), "settle_by_ms": SETTLE_BY_MS}
        self.authorization = self.changed(self.split, **whole, capturer=seller)
        self.queued = self.changed(self.split, **whole, options=2)
        both = Leg(bank_b, bank_a, "BOND27", 100_000), Leg(bank_a, bank_b, "USD", 99_850_000)
        self.side = self.changed(self.split, legs=both, settle_by_ms=SETTLE_BY_MS)
        self.capture = self._sign(
            Resolve, 0xB9, payer=bank_a, payment_id=self.authorization.id, action=4, asset="USD",
            payment=network.digester.digest(self.authorization), amount_minor=9_500,
        )  # fmt: skip
        self.redemption = self._sign(Redeem, 0xBA, asset="USD", amount_minor=70_000)
        self.reordering = self._sign(
            ManageQueue, 0xBB, payer=bank_a, payment_id=self.queued.id, action=1, priority=2,
            payment=network.digester.digest(self.queued),
        )  # fmt: skip
        self.calendar = self._sign(SetCalendar, 0xBC, asset="USD", days=(DAY,), replaces=ZERO)
        self.extension = self._sign(
            ExtendDay, 0xBD, asset="USD", date=DAY.date, customer_cutoff_ms=DAY.close_ms,
            interbank_cutoff_ms=DAY.close_ms, close_ms=DAY.close_ms + 3_600_000,
        )  # fmt: skip
        self.new_seed = self._sign(ReplaceSeed, 0xBE, holder=bank_a, seed=b"\x5e" * 16)

    def _sign(self, kind: Any, number: int, **fields: Any) -> Any:
        draft = kind(**common_fields(self.network, 2, number), payload_root=ZERO, **fields)
        return self.network.signed(draft, 2, 9)

    def changed(self, transaction: Any, **changes: Any) -> Any:
        """Return `transaction` with `changes` applied, signed again."""
        return self.network.signed(replace(transaction, **changes), 2, 9)

    def kinds(self) -> list[Transaction]:
        """Return one transaction of each kind from 14."""
        controls = [self.policy, self.link, self.restriction, self.seizure]
        queues = [self.reordering, self.calendar, self.extension]
        return [*controls, self.split, self.capture, self.redemption, *queues, self.new_seed]


def unsettled(status: Status, code: str, cause: Cause = Cause.TRANSACTION) -> dict[str, Any]:
    """Return the fields of an outcome that did not settle."""
    final = status not in (Status.HELD, Status.QUEUED)
    return {"status": status, "final": final, "reason": BY_CODE[code].number, "cause": cause}


AUTHORIZED: Final = unsettled(Status.HELD, "AWAITING_CAPTURE")
COMMITTED: Final = unsettled(Status.HELD, "AWAITING_COUNTERPARTY")
IN_REVIEW: Final = unsettled(Status.HELD, "A_PERSON_DECIDES")
IN_QUEUE: Final = unsettled(Status.QUEUED, "INSUFFICIENT_FUNDS")
VOIDED: Final = unsettled(Status.REJECTED, "VOIDED", Cause.CANCELLED)
UNMATCHED: Final = unsettled(Status.EXPIRED, "UNMATCHED", Cause.LAPSED)
NOT_CAPTURED: Final = unsettled(Status.EXPIRED, "AUTHORIZATION_EXPIRED", Cause.LAPSED)


def genuine_receipts(make: ReceiptBuilder) -> dict[str, Receipt2]:
    """Return a valid receipt of each kind, and of each outcome of an instruction, by name."""
    cast, rejected = Cast(make.network), Status.REJECTED
    split, held, side = cast.split, cast.authorization, cast.side
    return {
        "a policy change": receipt2(make, cast.policy),
        "a customer link": receipt2(make, cast.link),
        "a restriction": receipt2(make, cast.restriction),
        "a seizure": receipt2(make, cast.seizure, moved_minor=(50_000,)),
        "a redemption": receipt2(make, cast.redemption, moved_minor=(70_000,)),
        "a declined transfer": receipt2(make, make.transfer(), **unsettled(rejected, "DECLINED")),
        "a split": receipt2(make, split, ALLOWED, moved_minor=(9_000, 1_000)),
        "a split over a limit": receipt2(make, split, **unsettled(rejected, "LIMIT_EXCEEDED")),
        "a split in review": receipt2(make, cast.reviewed, OVER, **IN_REVIEW),
        "a released split": receipt2(make, cast.reviewed, (), A_DAY_LATER, cause=Cause.RELEASED, moved_minor=(9_000, 1_000)),
        "an authorization": receipt2(make, held, ALLOWED, **AUTHORIZED),
        "the transaction that captures": receipt2(make, cast.capture),
        "a partial capture": receipt2(make, held, (), A_DAY_LATER, cause=Cause.POSTED, moved_minor=(9_500,)),
        "a voided authorization": receipt2(make, held, (), A_DAY_LATER, **VOIDED),
        "an expired authorization": receipt2(make, held, (), TOO_LATE, **NOT_CAPTURED),
        "an authorization that ends for an unknown reason": receipt2(make, held, **(VOIDED | {"reason": 65_535})),
        "an authorization that ends for an unknown cause": receipt2(make, held, cause=255, moved_minor=(1,)),
        "a committed side": receipt2(make, side, **COMMITTED),
        "the first side of a settled deal": receipt2(make, side, (), A_DAY_LATER, cause=Cause.FUNDED, moved_minor=(0, 99_850_000)),
        "the second side of a settled deal": receipt2(make, side, moved_minor=(0, 99_850_000)),
        "an unmatched side": receipt2(make, side, (), TOO_LATE, **UNMATCHED),
        "a change of priority": receipt2(make, cast.reordering),
        "a calendar": receipt2(make, cast.calendar),
        "an extended day": receipt2(make, cast.extension),
        "a replaced seed": receipt2(make, cast.new_seed),
        "a payment left at the close": receipt2(make, cast.queued, **unsettled(rejected, "UNSETTLED_AT_CLOSE", Cause.DAY_CLOSED)),
        "a queued payment": receipt2(make, cast.queued, **IN_QUEUE),
        "a netted payment": receipt2(make, cast.queued, (), A_DAY_LATER, cause=Cause.FUNDED, moved_minor=(12_000,)),
        "a revoked payment": receipt2(make, cast.queued, **unsettled(rejected, "REVOKED", Cause.CANCELLED)),
    }  # fmt: skip


def _impossible_outcomes(make: ReceiptBuilder, cast: Cast) -> dict[str, Receipt2]:
    split, held, side, queued = cast.split, cast.authorization, cast.side, cast.queued
    timed = cast.changed(queued, earliest_ms=SETTLE_BY_MS)
    return {
        "a split that pays one leg": receipt2(make, split, moved_minor=(9_000, 0)),
        "a split with its amounts swapped": receipt2(make, split, moved_minor=(1_000, 9_000)),
        "a split held without the option": receipt2(make, split, OVER, **IN_REVIEW),
        "a split queued without the option": receipt2(make, split, **IN_QUEUE),
        "a split that awaits a capture": receipt2(make, cast.reviewed, **AUTHORIZED),
        "a split that was captured": receipt2(make, cast.reviewed, cause=Cause.POSTED, moved_minor=(9_000, 1_000)),
        "an authorization that settles immediately": receipt2(make, held, moved_minor=(12_000,)),
        "an authorization that a reviewer released": receipt2(make, held, cause=Cause.RELEASED, moved_minor=(12_000,)),
        "an authorization against a finding": receipt2(make, held, OVER, **AUTHORIZED),
        "an authorization that moves money": receipt2(make, held, moved_minor=(12_000,), **AUTHORIZED),
        "an authorization that the payer cancelled": receipt2(make, held, **unsettled(Status.REJECTED, "CANCELLED", Cause.CANCELLED)),
        "an authorization voided before it began": receipt2(make, held, **unsettled(Status.REJECTED, "VOIDED")),
        "an authorization that expires early": receipt2(make, held, (), A_DAY_LATER, **NOT_CAPTURED),
        "a capture of more than was authorized": receipt2(make, held, cause=Cause.POSTED, moved_minor=(12_001,)),
        "a capture of nothing": receipt2(make, held, cause=Cause.POSTED, moved_minor=(0,)),
        "a capture after the deadline": receipt2(make, held, (), TOO_LATE, cause=Cause.POSTED, moved_minor=(1,)),
        "a side that moves the counterparty's leg": receipt2(make, side, moved_minor=(100_000, 99_850_000)),
        "a side that awaits a capture": receipt2(make, side, **AUTHORIZED),
        "a side that was voided": receipt2(make, side, **VOIDED),
        "a netted payment for its net amount": receipt2(make, queued, cause=Cause.FUNDED, moved_minor=(2_000,)),
        "a queued payment that was voided": receipt2(make, queued, **VOIDED),
        "a payment before its earliest time": receipt2(make, timed, moved_minor=(12_000,)),
        "a plain payment that awaits a capture": receipt2(make, example_payment(make.network), **AUTHORIZED),
        "a seizure of another amount": receipt2(make, cast.seizure, moved_minor=(1,)),
        "a pending seizure": receipt2(make, cast.seizure, **IN_REVIEW),
        "a redemption of nothing": receipt2(make, cast.redemption),
        "a restriction that moves money": receipt2(make, cast.restriction, moved_minor=(50_000,)),
    }  # fmt: skip


def _invalid_fields(cast: Cast) -> dict[str, Transaction]:
    first, second = cast.split.legs
    (limit_set,), (role,), change = cast.policy.limit_sets, cast.policy.roles, cast.changed
    return {
        "a split that the sender does not pay": change(cast.split, legs=cast.side.legs[:1]),
        "a payee twice": change(cast.split, legs=(first, first)),
        "legs above the largest amount": change(cast.split, legs=(first, replace(second, amount_minor=2**63 - 1))),
        "an authorization with two legs": change(cast.authorization, legs=(first, second)),
        "an authorization that the payer captures": change(cast.authorization, capturer=first.debtor),
        "an authorization with options": change(cast.authorization, options=1),
        "an authorization without a deadline": change(cast.authorization, settle_by_ms=0),
        "an authorization for 31 days": change(cast.authorization, settle_by_ms=CREATED_MS + 31 * 86_400_000),
        "a deal without a name": change(cast.side, request=ZERO),
        "a queued split": change(cast.reviewed, options=2),
        "an earliest time without a queue": change(cast.reviewed, earliest_ms=1),
        "a limit set twice": change(cast.policy, limit_sets=(limit_set, limit_set)),
        "a role twice": change(cast.policy, roles=(role, role)),
        "a waiting period for an attester": change(cast.policy, roles=(replace(role, after_ms=1),)),
        "a bank's change of nothing": change(cast.policy, limit_sets=(), roles=()),
        "an account's rows with a tier": change(cast.policy, limit_sets=(replace(limit_set, holder=cast.seller),)),
        "a customer without a pseudonym": change(cast.link, customer=ZERO),
        "an account linked twice": change(cast.link, holders=(cast.seller, cast.seller)),
        "a flag both added and lifted": change(cast.restriction, lift=2),
        "a blocked amount of nothing": change(cast.restriction, amount_minor=0),
        "an amount blocked on a customer": change(cast.restriction, whole_customer=True),
        "a move with a priority": change(cast.reordering, action=2),
        "a day that does not exist": change(cast.extension, date=2023_11_31),
        "a customer cut-off after the interbank one": change(cast.extension, interbank_cutoff_ms=DAY.open_ms),
        "a cut-off after the close": change(cast.extension, close_ms=DAY.open_ms),
        "a close in another month": change(cast.extension, date=2023_12_15),
        "a day that opens too late": change(cast.calendar, days=(replace(DAY, open_ms=DAY.close_ms),)),
        "a day twice": change(cast.calendar, days=(DAY, DAY)),
        "days that overlap": change(cast.calendar, days=(DAY, replace(DAY, date=2023_11_16))),
        "a seizure without an order": change(cast.seizure, reference=ZERO),
    }  # fmt: skip


def _undecodable(raw: bytes) -> dict[str, bytes]:
    fields = msgspec.msgpack.decode(raw)
    return {
        "an instruction without its last field": msgspec.msgpack.encode(fields[:-1]),
        "an instruction with a byte too many": raw + b"\x00",
        "an instruction with a longer encoding": raw.replace(b"\xa3USD", b"\xd9\x03USD"),
        "an instruction that is not UTF-8": raw.replace(b"USD", b"US\xff"),
        "an instruction with a number for its legs": msgspec.msgpack.encode([*fields[:7], 1, *fields[8:]]),
    }  # fmt: skip


def instruction_examples(make: ReceiptBuilder) -> Iterator[Example]:
    """Yield the valid receipts, and then the forged ones, each with one defect."""
    cast, valid = Cast(make.network), genuine_receipts(make)
    split = valid["a split"].outcome
    other = replace(cast.split, legs=cast.split.legs[::-1])
    by_step: dict[str | None, dict[str, Receipt2]] = {
        None: valid,
        "outcome": _impossible_outcomes(make, cast)
        | {"an instruction with the outcome of a seizure": receipt2(make, cast.split, kind=17)},
        "transaction": {name: receipt2(make, each) for name, each in _invalid_fields(cast).items()}
        | {
            name: sealed(make, raw, replace(split, body_id=body_id(raw)))
            for name, raw in _undecodable(encode(cast.split)).items()
        },
        "identity": {"an instruction with another digest": receipt2(make, other, digest=split.digest)},
        "signatures": {"an instruction changed after signing": receipt2(make, other)},
    }  # fmt: skip
    for step, receipts in by_step.items():
        for name, receipt in receipts.items():
            yield Example(f"levels 4 to 6: {name}", "pbft", receipt, step)
