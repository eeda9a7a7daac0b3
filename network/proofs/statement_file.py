"""The file format of verifiable account statements.

A statement combines an account's records at two or more points in time with the receipts of the
payments between them. Shared data appears only once. Verification is in
`tallystick.network.proofs.statement_verifier`.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.cosignatures import Cosignatures
from tallystick.network.proofs.epoch_steps import select_newest_epoch_steps
from tallystick.network.proofs.postings import Posting, derive_postings
from tallystick.network.proofs.receipts import (
    OUTCOME,
    BlockProof,
    EpochStep,
    Outcome,
    Path,
    Receipt,
)
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import ProvenRecord, SignedRecord
from tallystick.network.wire import bounds, json_codec
from tallystick.network.wire.blocks import Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import AssetCode, Bytes20
from tallystick.network.wire.transactions.codec import decode

FORMAT: Final = "tallystick/statement"
RECORDS_MAX: Final = 367
"""The maximum records in a statement: one per day for a year, plus the opening record."""
BLOCKS_MAX: Final = 65_536
STATEMENT_BYTES_MAX: Final = 32 * 1024 * 1024
"""The maximum size of a statement file, enough for about 10,000 payments.

A longer statement is split into files, each starting with the last record of the previous one.
"""

Minor = Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]
Hour = Annotated[int, Meta(ge=0, le=2**53 - 1)]


class StatementRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state of an account after one block, with its proof, as included in an account statement.

    Unlike a `ProvenRecord`, a `StatementRecord` omits the data that all of a statement's records
    share, because the statement stores that data once.
    """

    value: bytes | None
    """The encoded account, or None if it did not exist yet."""
    blind: Hash
    state: StateProof
    block: BlockProof
    """The block proof, with its `epochs` removed."""


class StatementEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One payment in a statement: its receipt without the block proof."""

    transaction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    outcome: Annotated[bytes, Meta(max_length=OUTCOME.bytes_max)]
    """The encoded outcome, exactly as it is hashed."""
    transaction_path: Path
    outcome_path: Path


class StatementBlock(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A statement's payments from one block, with that block's proof."""

    block: BlockProof
    """The block proof, with its `epochs` removed."""
    entries: Annotated[
        tuple[StatementEntry, ...], Meta(min_length=1, max_length=bounds.BLOCK_TRANSACTIONS_MAX)
    ]


class ProvenStatement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An account statement with the proofs needed to verify it offline with `verify_statement`."""

    format: Literal["tallystick/statement"]
    version: Literal[1]
    account: Bytes20
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]
    """The validator set changes that a proof of the newest block would carry."""
    records: Annotated[tuple[StatementRecord, ...], Meta(min_length=2, max_length=RECORDS_MAX)]
    """The account's records, by ascending height."""
    blocks: Annotated[tuple[StatementBlock, ...], Meta(max_length=BLOCKS_MAX)]
    """Every payment that settled, became pending or ended in the period.

    The period starts after the first record's block and includes the last record's block.
    """

    def __repr__(self) -> str:
        """Return a short summary. Use `statement_to_bytes` for the full statement."""
        first, last = (self.records[index].block.header.height for index in (0, -1))
        count = sum(len(block.entries) for block in self.blocks)
        return f"ProvenStatement(account={self.account.hex()}, heights={first}-{last}, payments={count})"


class StatementRecord2(StatementRecord, frozen=True):
    """An account's state in a version 2 statement.

    With signatures, it is like a `SignedRecord`. Without any, it has a Merkle proof, so that one
    statement can span the day on which a network became confidential.
    """

    epoch_step: EpochStep | None
    signatures: Cosignatures


class ProvenStatement2(ProvenStatement, frozen=True):
    """A version 2 statement, which has at least one signed record."""

    version: Literal[2]  # type: ignore[assignment]  # a later version of the same format
    records: Annotated[tuple[StatementRecord2, ...], Meta(min_length=2, max_length=RECORDS_MAX)]


class SentByHour(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An account's hourly outgoing totals for one asset, as stored in its record."""

    hour: Hour
    current_minor: Minor
    earlier_minor: Minor
    earlier: Annotated[tuple[tuple[Hour, Minor], ...], Meta(max_length=24)]


class AccountContents(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A decoded account record, as used for verifying statements."""

    format: Literal[1]
    participant: int
    serial: int
    tier: int
    threshold: int
    keys: tuple[bytes, ...]
    balances: tuple[tuple[AssetCode, Minor], ...]
    sent: tuple[tuple[AssetCode, SentByHour], ...]
    began: Minor = 0
    """The number of the account's payments that have ever been pending, plus its seizures and
    redemptions.

    The record includes `began` and `ended` only after the first hold.
    """
    ended: Minor = 0
    """The number of those that have ended. A seizure or redemption ends immediately."""


STATEMENT: Final = Codec(ProvenStatement, bytes_max=STATEMENT_BYTES_MAX)
STATEMENT_2: Final = Codec(ProvenStatement2, bytes_max=STATEMENT_BYTES_MAX)
ACCOUNT_CONTENTS: Final = Codec(AccountContents, bytes_max=65_536)


class AssetTotals(Struct, frozen=True):
    """A statement's totals for one asset in minor units.

    `in_minor` and `out_minor` count settled payments. The balances exclude reserved funds, so
    opening + in - out - reserved change = closing.
    """

    asset: str
    opening_minor: int
    in_minor: int
    out_minor: int
    closing_minor: int
    reserved_change_minor: int = 0
    returned_minor: int = 0
    """What came back to the balance from reservations, which is not part of `in_minor`."""


def build_statement(
    account: bytes, records: Sequence[ProvenRecord], receipts: Iterable[Receipt]
) -> ProvenStatement:
    """Assemble an unverified statement from account proofs and receipts, both in ledger order.

    The receipts must be those that affected the account between the records (see
    `compute_account_postings`).
    """
    receipts = list(receipts)
    proofs = [record.block for record in records] + [receipt.block for receipt in receipts]
    epochs = select_newest_epoch_steps(proofs)
    blocks = []
    for _, group in groupby(receipts, key=lambda receipt: receipt.outcome.height):
        block_receipts = list(group)
        entries = [
            StatementEntry(
                receipt.transaction,
                OUTCOME.encode(receipt.outcome),
                receipt.transaction_path,
                receipt.outcome_path,
            )
            for receipt in block_receipts
        ]
        blocks.append(StatementBlock(replace(block_receipts[0].block, epochs=()), tuple(entries)))
    if any(isinstance(record, SignedRecord) for record in records):
        signed_records = tuple(map(_build_statement_record_v2, records))
        return ProvenStatement2(
            FORMAT, 2, AccountId(account), epochs, signed_records, tuple(blocks)
        )
    plain_records = tuple(
        StatementRecord(record.value, record.blind, record.state, replace(record.block, epochs=()))
        for record in records
    )
    return ProvenStatement(FORMAT, 1, AccountId(account), epochs, plain_records, tuple(blocks))


def _build_statement_record_v2(record: ProvenRecord) -> StatementRecord2:
    fields = record.value, record.blind, record.state, replace(record.block, epochs=())
    if isinstance(record, SignedRecord):
        return StatementRecord2(*fields, record.epoch_step, record.signatures)
    return StatementRecord2(*fields, None, ())


def statement_to_bytes(statement: ProvenStatement) -> bytes:
    """Serialize an account statement as a JSON file.

    Args:
        statement: The statement to serialize.

    Returns:
        UTF-8 JSON with named fields and bytes as lowercase hex.
    """
    return json_codec.to_json(statement)


def statement_from_bytes(data: bytes) -> ProvenStatement:
    """Parse an account statement file. This does not verify it; use `verify_statement` for that.

    Args:
        data: The contents of the file.

    Returns:
        The unverified statement.

    Raises:
        Refused: The file is invalid. The reason is OVERSIZED, MALFORMED or NON_CANONICAL.
    """
    statement_type = ProvenStatement2 if json_codec.is_version_2(data) else ProvenStatement
    return json_codec.from_json(data, statement_type, STATEMENT_BYTES_MAX)


def compute_asset_totals(statement: ProvenStatement) -> tuple[AssetTotals, ...]:
    """Compute a statement's balances and settled payments for each asset.

    Args:
        statement: A statement that `verify_statement` has accepted.

    Returns:
        The totals in minor units, sorted by asset code.
    """
    opening_balances = dict(decode_account_contents(statement.records[0].value).balances)
    closing_balances = dict(decode_account_contents(statement.records[-1].value).balances)
    incoming: Counter[str] = Counter()
    outgoing: Counter[str] = Counter()
    reserved: Counter[str] = Counter()
    returned: Counter[str] = Counter()
    for block in statement.blocks:
        for entry in block.entries:
            outcome = OUTCOME.decode_trusted(entry.outcome)
            for posting in compute_account_postings(statement.account, entry.transaction, outcome):
                # What returns from a reservation is not income, and the rest of it was paid.
                returned_minor = posting.in_minor if posting.reserved_minor else 0
                incoming[posting.asset] += posting.in_minor - returned_minor
                paid_minor = posting.out_minor - returned_minor - posting.reserved_minor
                outgoing[posting.asset] += paid_minor
                reserved[posting.asset] += posting.reserved_minor
                returned[posting.asset] += returned_minor
    # Unary plus keeps a counter's positive totals, and unary minus its negative ones.
    active_codes = set(+incoming) | set(+outgoing) | set(-reserved)
    asset_codes = opening_balances.keys() | closing_balances.keys() | active_codes
    return tuple(
        AssetTotals(
            asset=code,
            opening_minor=opening_balances.get(code, 0),
            in_minor=incoming[code],
            out_minor=outgoing[code],
            closing_minor=closing_balances.get(code, 0),
            reserved_change_minor=reserved[code],
            returned_minor=returned[code],
        )
        for code in sorted(asset_codes)
    )


def decode_account_contents(value: bytes | None) -> AccountContents:
    """Decode an account record. None (an account that did not exist yet) gives an empty one."""
    if value is None:
        return AccountContents(1, 0, 0, 0, 0, (), (), ())
    return ACCOUNT_CONTENTS.decode_trusted(value)  # the bytes come from a certified state


def compute_account_postings(
    account: bytes, raw_transaction: bytes, outcome: Outcome
) -> list[Posting]:
    """Return the effects of an encoded transaction's outcome on `account`, at most one per asset.

    A statement lists exactly the outcomes that have any.
    """
    return [
        posting
        for posting in derive_postings(decode(raw_transaction), outcome)
        if posting.account == account
    ]
