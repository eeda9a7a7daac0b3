"""Tests that verifying an account statement detects both false and omitted entries."""

from collections.abc import Callable, Sequence
from functools import cache
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import (
    STATEMENT_BYTES_MAX,
    AssetTotals,
    ProvenStatement,
    statement_from_bytes,
    statement_of,
    statement_to_bytes,
    totals_of,
)
from tallystick.network.proofs.statement_verifier import PART_MS_MAX, verify_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeMembers, parties_of
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Town
from tests.sim.crypto import VoteKeys

HOUR_MS = 3_600_000


class Kept:
    """A fixture with two customers' payments over two and a half days, and a proof of Alice's
    account at each noon.
    """

    def __init__(self) -> None:
        self.town = town = Town()
        self.reader = LedgerReader(town.ledger)
        self.account = account_id(town.ledger.chain, ALDER, 1)
        town.seal()
        self.records = [self.record()]
        self.alice, self.bob = town.open(ALDER), town.open(BIRCH)
        town.seal(town.issues(self.alice, 10_000_00), town.issues(self.bob, 10_000_00, "EUR"))
        draw = Random(5)
        for day in range(5):
            if day in {1, 3}:
                town.seal(self._another_member(4 + day))
            for _ in range(4):
                town.now_ms += draw.randrange(3 * HOUR_MS - 1_000)
                town.seal(*(self._payment(draw) for _ in range(3)))
            self.records.append(self.record())

    def _payment(self, draw: Random) -> bytes:
        """Return a random payment. There are few distinct amounts, so many payments offset each
        other. Some are rejected.
        """
        payer, payee = draw.sample((self.alice, self.bob), 2)
        return self.town.pays(payer, payee, draw.choice((1_00, 2_00, 6_000_00)), draw.choice(("USD", "EUR")))  # fmt: skip

    def _another_member(self, number: int) -> bytes:
        """Return a transaction that adds a validator, so that later certificates require proofs of
        epoch changes.
        """
        key = VoteKeys(number + 1, real=True).public[number]
        entry = MemberEntry(NodeId(number), f"node-{number}", ALDER, key, bytes([number]) * 32)
        lists = {"leaving": (), "joining": (entry,), "spares": ()}
        common = self.town._common(self.town.root(CENTRAL))
        return self.town.purse.sign(ChangeMembers(**common, **lists), CENTRAL)

    def record(self) -> ProvenRecord:
        return self.reader.proven(ACCOUNT_KEY + self.account)

    def receipts(self, fits: Callable[[Receipt], bool]) -> list[Receipt]:
        return [
            receipt
            for block in self.town.blocks
            for index in range(len(block.bodies))
            if fits(receipt := self.reader.receipt(block.header.height, index))
        ]


@cache
def kept() -> Kept:
    return Kept()


@cache
def settled(holder: str = "alice") -> tuple[Receipt, ...]:
    """Return the receipts of the transactions that settled in the account since it was opened."""
    account = getattr(kept(), holder).account

    def fits(receipt: Receipt) -> bool:
        its = account in parties_of(decode(receipt.transaction))
        return its and receipt.outcome.status == Status.SETTLED

    return tuple(kept().receipts(fits))


def statement(
    receipts: Sequence[Receipt] | None = None, records: Sequence[ProvenRecord] | None = None
) -> ProvenStatement:
    records = kept().records if records is None else records
    return statement_of(kept().alice.account, records, settled() if receipts is None else receipts)


def fails_at(statement: ProvenStatement) -> tuple[str, str]:
    """Return the name and message of the check that fails."""
    verdict = verify_statement(statement, kept().town.genesis)
    assert not verdict.ok
    assert (verdict.exit_code, verdict.height) == (1, None)
    failed = verdict.failed
    assert failed is not None
    return failed.name, failed.sentence


def test_a_whole_statement_verifies_against_the_genesis_document_alone() -> None:
    verdict = verify_statement(statement(), kept().town.genesis)
    assert verdict.ok, verdict
    assert [check.name for check in verdict.checks] == ["form", "records", "period", "payments", "balances", "hours", "waits", "complete"]  # fmt: skip
    assert (verdict.exit_code, verdict.height) == (0, len(kept().town.blocks))
    assert "did not settle are not listed" in verdict.checks[-1].sentence
    assert len(statement().epochs) == 2


def test_changes_of_members_are_those_that_its_certificates_need() -> None:
    whole = statement()
    proof = replace(whole.records[-1].block, epochs=whole.epochs)
    twice = replace(whole, records=(*whole.records[:-1], replace(whole.records[-1], block=proof)))
    for other in (replace(whole, epochs=whole.epochs[:1]), twice):
        name, sentence = fails_at(other)
        assert (name, "validator set changes" in sentence) == ("records", True)


def test_its_totals_are_the_accounts() -> None:
    town, alice = kept().town, kept().alice
    totals = {each.asset: each for each in totals_of(statement())}
    assert totals.keys() == {"EUR", "USD"}
    for code, each in totals.items():
        assert (each.opening_minor, each.closing_minor) == (0, town.balance(alice, code))
        assert each.opening_minor + each.in_minor - each.out_minor == each.closing_minor
    assert isinstance(totals["USD"], AssetTotals)
    assert totals["USD"].in_minor > 10_000_00


def test_any_payment_that_is_left_out_shows() -> None:
    whole = list(settled())
    for at in range(len(whole)):
        name, sentence = fails_at(statement(whole[:at] + whole[at + 1 :]))
        assert (name, "missing" in sentence) == ("balances", True)


def test_two_payments_that_cancel_each_other_show_when_both_are_left_out() -> None:
    """The balances still match, but the account's outgoing total for that hour does not."""
    whole, hidden = list(settled()), 0
    ends = [record.block.header.height for record in kept().records]
    alike: dict[tuple[int, str, int], dict[bool, Receipt]] = {}
    for receipt in whole:
        paid = decode(receipt.transaction)
        part = sum(end < receipt.outcome.height for end in ends)
        key = part, paid.asset, paid.amount_minor  # type: ignore[union-attr]
        pair = alike.setdefault(key, {})
        pair[paid.account == kept().alice.account] = receipt
        if len(pair) == 2:
            hidden += 1
            name, sentence = fails_at(
                statement([each for each in whole if each not in pair.values()])
            )
            assert (name, "cancel" in sentence) == ("hours", True)
    assert hidden > 5


def test_whatever_is_left_out_shows() -> None:
    draw, whole = Random(11), list(settled())
    for _ in range(40):
        shown = [receipt for receipt in whole if draw.random() < 0.7]
        if shown != whole:
            assert fails_at(statement(shown))[0] in {"balances", "hours"}


def test_a_payment_counts_once_and_in_its_place() -> None:
    first, second, *more = settled()
    for shown in ([first, first, second, *more], [second, first, *more]):
        name, sentence = fails_at(statement(shown))
        assert (name, "order" in sentence) == ("payments", True)


def test_only_settled_payments_of_the_account_belong_into_it() -> None:
    whole = list(settled())
    refused = kept().receipts(lambda each: each.outcome.status != Status.SETTLED)[0]
    opened = kept().receipts(lambda each: bool(each.outcome.opened))[-1]
    bobs = next(receipt for receipt in settled("bob") if receipt not in whole)
    for other, says in ((refused, "did not settle"), (opened, "does not affect this account"), (bobs, "does not affect this account")):  # fmt: skip
        shown = sorted([*whole, other], key=lambda each: (each.outcome.height, each.outcome.index))
        name, sentence = fails_at(statement(shown))
        assert (name, says in sentence) == ("payments", True), sentence


def test_an_account_that_did_not_exist_yet_held_nothing() -> None:
    first = statement().records[0]
    assert first.value is None
    before = [kept().records[0], kept().records[0]]
    assert fails_at(statement((), before)) == ("records", "the account does not exist")


def test_two_records_are_at_most_a_day_apart() -> None:
    records = kept().records
    far = [records[0], *records[4:]]
    apart_ms = far[1].block.header.time_ms - far[0].block.header.time_ms
    assert apart_ms > PART_MS_MAX
    name, sentence = fails_at(statement(records=far))
    assert (name, "24 hours" in sentence) == ("period", True)
    name, sentence = fails_at(statement(records=[records[1], records[0], *records[2:]]))
    assert (name, "order" in sentence) == ("period", True)


def test_a_payment_of_a_later_kind_asks_for_a_newer_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    later = settled()[1].transaction
    monkeypatch.setattr(
        "tallystick.network.proofs.statement_verifier.later_kind",
        lambda raw: 127 if raw == later else None,
    )
    name, sentence = fails_at(statement())
    assert (name, "requires a newer release" in sentence) == ("payments", True)


def test_it_ends_with_its_last_record() -> None:
    name, sentence = fails_at(statement(records=kept().records[:-1]))
    assert (name, "later than the last record" in sentence) == ("payments", True)


def test_another_networks_statement_is_not_this_ones() -> None:
    other = replace(kept().town.genesis, name="another town")
    verdict = verify_statement(statement(), other)
    assert verdict.failed is not None
    assert (verdict.ok, verdict.failed.name) == (False, "records")


def test_a_balance_that_somebody_has_changed_is_not_proven() -> None:
    last = kept().records[-1]
    assert last.value is not None
    forged = replace(last, value=last.value[:-1] + bytes([last.value[-1] ^ 1]))
    name, sentence = fails_at(statement(records=[*kept().records[:-1], forged]))
    assert (name, "proof of this record does not match" in sentence) == ("records", True)


def test_its_file_has_one_text() -> None:
    data = statement_to_bytes(statement())
    assert statement_from_bytes(data) == statement()
    for other, reason in (
        (data.replace(b'"version": 1', b'"version": 2'), RejectReason.MALFORMED),
        (data.replace(b'"version"', b'"other": 1, "version"'), RejectReason.MALFORMED),
        (data.replace(b'"account"', b'"acc\\u006funt"'), RejectReason.NON_CANONICAL),
        (data[:-9], RejectReason.MALFORMED),
        (b" " * (STATEMENT_BYTES_MAX + 1), RejectReason.OVERSIZED),
    ):
        with pytest.raises(Refused) as refused:
            statement_from_bytes(other)
        assert refused.value.reason is reason


def test_no_changed_digit_of_the_file_leaves_it_true() -> None:
    draw = Random(3)
    day = [
        each for each in settled() if each.outcome.height <= kept().records[1].block.header.height
    ]
    data = statement_to_bytes(statement(day, kept().records[:2]))
    assert verify_statement(statement_from_bytes(data), kept().town.genesis).ok
    for at in draw.sample([at for at, byte in enumerate(data) if byte in b"0123456789"], 60):
        digit = draw.choice([each for each in b"0123456789" if each != data[at]])
        changed = data[:at] + bytes([digit]) + data[at + 1 :]
        try:
            verdict = verify_statement(statement_from_bytes(changed), kept().town.genesis)
        except Refused:
            continue
        assert not verdict.ok
