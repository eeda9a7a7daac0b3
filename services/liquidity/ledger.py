"""An in-memory ledger on which simulated banks pay each other through the validators' own code.

Only signatures and consensus are left out: `execute_block` decides everything else.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from hashlib import sha256
from typing import Final, NamedTuple

from tallystick.common.errors import invariant
from tallystick.common.time_units import DAY_MS
from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, BlockInput, BlockResult
from tallystick.contracts.state_machine import execute_block
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
    account_id,
    chain_of,
    genesis_hash,
)
from tallystick.network.wire.ids import (
    AccountId,
    BodyId,
    NodeId,
    ParticipantId,
    PaymentId,
    TxDigest,
)
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Leg,
    Transaction,
    Transfer,
    Witness,
)
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.liquidity.payment_day import DayPayment

START_MS: Final = 20_000 * DAY_MS
BLOCK_PAYMENTS_MAX: Final = 1_000
"""The payments per block, which leaves room for a netting pass among the block's outcomes."""

_ASSET: Final = "USD"
_DEADLINE_MS: Final = START_MS + 3 * DAY_MS
"""The deadline of every transaction. It is after the simulated day, so nothing expires."""
_ISSUER: Final = ParticipantId(1)
_DUMMY_KEY: Final = b"\x02" + bytes(32)
_DUMMY_WITNESSES: Final = (Witness(0, _DUMMY_KEY, bytes(64)),)
_ROOT_TIER: Final = 3


class _CheckedTransaction(NamedTuple):
    transaction: Transaction
    body_id: BodyId
    digest: TxDigest
    key: bytes


class SimulatedLedger:
    """A `StateReader` for banks that have no AML limits. Each pays from its root account."""

    def __init__(self, opening_minor: Sequence[int]) -> None:
        """Start at the newest protocol level, and issue each bank's opening balance."""
        genesis = _build_genesis(len(opening_minor))
        self._genesis = genesis
        self._chain = chain_of(genesis_hash(genesis))
        root_accounts = [account_id(self._chain, bank.id, 0) for bank in Banks.of(genesis)]
        issuer = root_accounts[0]
        self._roots = root_accounts[1:]
        self._accounts: dict[bytes, Account] = {}
        self._records: dict[bytes, bytes] = {}
        self._height = 0
        self._apply(build_genesis_state(genesis))
        members = MEMBERSHIP.decode(self._records[MEMBERS_KEY])
        self._records.update(build_upgrade_records(LEVELS[NEWEST], members))
        issues = [
            Issue(
                *self._build_envelope(issuer, bank),
                self._roots[bank],
                _ASSET,
                amount_minor,
                witnesses=_DUMMY_WITNESSES,
            )
            for bank, amount_minor in enumerate(opening_minor)
            if amount_minor
        ]
        reasons = collect_reason_codes(self.execute(issues, elapsed_ms=0))
        invariant(not any(reasons), "an opening balance was not issued")

    def build_transfer(self, number: int, payment: DayPayment) -> Transfer:
        """Build a payment that the ledger rejects unless it is funded."""
        envelope = self._build_envelope(self._roots[payment.payer], number)
        transfer_fields = self._roots[payment.payee], _ASSET, payment.amount_minor
        return Transfer(*envelope, *transfer_fields, settle_by_ms=0, witnesses=_DUMMY_WITNESSES)

    def build_instruction(self, number: int, payment: DayPayment) -> Instruction:
        """Build a payment that may be queued."""
        payer, payee = self._roots[payment.payer], self._roots[payment.payee]
        return Instruction(
            *self._build_envelope(payer, number),
            legs=(Leg(payer, payee, _ASSET, payment.amount_minor),),
            settle_by_ms=_DEADLINE_MS,
            options=InstructionOption.MAY_QUEUE.value,
            priority=payment.priority,
            witnesses=_DUMMY_WITNESSES,
        )

    def execute(self, transactions: Sequence[Transaction], elapsed_ms: int) -> list[BlockResult]:
        """Execute the transactions at a time since the start of the day.

        This takes one block, or more if they exceed its budget.
        """
        results = [self._execute_block(transactions, elapsed_ms)]
        while transactions := transactions[len(results[-1].reasons) :]:
            results.append(self._execute_block(transactions, elapsed_ms))
        return results

    def _execute_block(self, transactions: Sequence[Transaction], elapsed_ms: int) -> BlockResult:
        checked = []
        for transaction in transactions:
            key = transaction.account + transaction.id
            digest = sha256(key).digest()
            checked.append(_CheckedTransaction(transaction, BodyId(digest), TxDigest(digest), key))
        self._height += 1
        rules = self._genesis.engine, self._genesis.parameters
        block = BlockInput(self._chain, 0, self._height, START_MS + elapsed_ms, *rules, checked, 1)
        result = execute_block(self, block)
        self._apply(result)
        return result

    def balance_minor(self, bank: int) -> int:
        return self._accounts[self._roots[bank]].balance(_ASSET)

    # -- StateReader. Ids are unique and no deadline passes, so replay protection stays empty. --

    def account(self, account: bytes, /) -> Account | None:
        return self._accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self._records.get(key)

    def find_used_ids(self, _keys: AbstractSet[bytes], _since_ms: int, /) -> dict[bytes, bytes]:
        return {}

    def find_rejected_without_id(self, _body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return frozenset()

    def read_window_entries(self, _start_ms: int, _begin: int, _end: int, /) -> Sequence[bytes]:
        return ()

    def _apply(self, result: BlockResult) -> None:
        self._accounts.update(result.accounts)
        for key, value in result.records.items():
            if value is None:
                del self._records[key]
            else:
                self._records[key] = value

    def _build_envelope(
        self, account: AccountId, number: int
    ) -> tuple[int, int, AccountId, PaymentId, int, bytes]:
        return self._chain, 0, account, PaymentId(number.to_bytes(32, "big")), _DEADLINE_MS, ZERO


def collect_reason_codes(results: Sequence[BlockResult]) -> list[int]:
    """Return the reason number of each transaction in the blocks, or 0 if it settled."""
    return [reason for result in results for reason in result.reasons]


def payment_number(transaction: Transaction) -> int:
    """Return the number with which a payment was built."""
    return int.from_bytes(transaction.id, "big")


def _build_genesis(bank_count: int) -> Genesis:
    """Return a genesis document with one issuer, `bank_count` banks and the highest limits."""
    return Genesis(
        version=1,
        name="liquidity simulation",
        lane=0,
        engine="pbft",
        created_ms=START_MS,
        parameters=Parameters(max_validity_ms=7 * DAY_MS, window_ms=3_600_000),
        members=(MemberEntry(NodeId(0), "node", _ISSUER, ZERO, ZERO),),
        participants=tuple(
            ParticipantEntry(
                ParticipantId(participant_id),
                f"bank-{participant_id}",
                (_DUMMY_KEY,),
                1,
                participant_id.to_bytes(16, "big"),
            )
            for participant_id in range(_ISSUER, _ISSUER + bank_count + 1)
        ),
        assets=(AssetEntry(_ASSET, 2, _ISSUER, bounds.AMOUNT_MINOR_MAX),),
        rules=tuple(
            RuleEntry(rule, 1, _ASSET, _ROOT_TIER, bounds.AMOUNT_MINOR_MAX) for rule in (1, 4)
        ),
    )
