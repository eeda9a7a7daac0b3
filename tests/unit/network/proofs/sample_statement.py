"""A small ledger with a valid statement proof, for tests to alter."""

from collections.abc import Callable, Sequence
from functools import cache
from random import Random

from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import ProvenStatement, build_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import ChangeMembers, sender_and_payee
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, FakeLedger
from tests.sim.crypto import VoteKeys

HOUR_MS = 3_600_000


class StatementFixture:
    """A fixture with two customers' payments over two and a half days, and a proof of Alice's
    account at each noon.
    """

    def __init__(self) -> None:
        self.fake_ledger = ledger = FakeLedger()
        self.reader = LedgerReader(ledger.ledger)
        self.account = account_id(ledger.ledger.chain, ALDER, 1)
        ledger.seal()
        self.records = [self.record()]
        self.alice, self.bob = ledger.open(ALDER), ledger.open(BIRCH)
        ledger.seal(
            ledger.make_issue(self.alice, 10_000_00), ledger.make_issue(self.bob, 10_000_00, "EUR")
        )
        rng = Random(5)
        for day in range(5):
            if day in {1, 3}:
                ledger.seal(self._build_add_validator(4 + day))
            for _ in range(4):
                ledger.now_ms += rng.randrange(3 * HOUR_MS - 1_000)
                ledger.seal(*(self._random_payment(rng) for _ in range(3)))
            self.records.append(self.record())

    def _random_payment(self, rng: Random) -> bytes:
        """Return a random payment. There are few distinct amounts, so many payments offset each
        other. Some are rejected.
        """
        payer, payee = rng.sample((self.alice, self.bob), 2)
        return self.fake_ledger.make_transfer(
            payer, payee, rng.choice((1_00, 2_00, 6_000_00)), rng.choice(("USD", "EUR"))
        )

    def _build_add_validator(self, number: int) -> bytes:
        """Return a transaction that adds a validator, so that later certificates require proofs of
        epoch changes.
        """
        key = VoteKeys(number + 1, real=True).public[number]
        entry = MemberEntry(NodeId(number), f"node-{number}", ALDER, key, bytes([number]) * 32)
        changes = {"leaving": (), "joining": (entry,), "spares": ()}
        common = self.fake_ledger._next_common_fields(self.fake_ledger.get_root_holder(CENTRAL))
        return self.fake_ledger.purse.sign(ChangeMembers(**common, **changes), CENTRAL)

    def record(self) -> ProvenRecord:
        return self.reader.prove_record(ACCOUNT_KEY_PREFIX + self.account)

    def find_receipts(self, predicate: Callable[[Receipt], bool]) -> list[Receipt]:
        return [
            receipt
            for block in self.fake_ledger.blocks
            for index in range(len(block.bodies))
            if predicate(receipt := self.reader.receipt(block.header.height, index))
        ]


@cache
def get_fixture() -> StatementFixture:
    return StatementFixture()


@cache
def get_settled_receipts(holder: str = "alice") -> tuple[Receipt, ...]:
    """Return the receipts of the transactions that settled in the account since it was opened."""
    account = getattr(get_fixture(), holder).account

    def is_settled_for_account(receipt: Receipt) -> bool:
        is_party = account in sender_and_payee(decode(receipt.transaction))
        return is_party and receipt.outcome.status == Status.SETTLED

    return tuple(get_fixture().find_receipts(is_settled_for_account))


def statement(
    receipts: Sequence[Receipt] | None = None, records: Sequence[ProvenRecord] | None = None
) -> ProvenStatement:
    records = get_fixture().records if records is None else records
    return build_statement(
        get_fixture().alice.account,
        records,
        get_settled_receipts() if receipts is None else receipts,
    )
