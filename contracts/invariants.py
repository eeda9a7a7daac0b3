"""Invariant checks that run after every executed block.

They verify that money is conserved, no balance is negative, each transaction is consumed once, each
pending payment ends once, all legs of an instruction settle or none, and each record type exists at
the current protocol level. They read only the block's writes and share no code with the contracts.
They stay enabled in production, where an `InvariantError` halts the node before it signs the block.
For plain payments they cost less than a microsecond per changed account.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import cache
from types import MappingProxyType

import msgspec

from tallystick.common.errors import fail_invariant, invariant, require_present
from tallystick.contracts.protocol_levels import Level
from tallystick.contracts.state import Account, BlockInput, BlockResult, StateReader
from tallystick.network.proofs.expiry_windows import ENTRY_BYTES
from tallystick.network.proofs.postings import derive_postings
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome, Status
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    Instruction,
    Payment,
    Transaction,
    Transfer,
)

_decode = msgspec.msgpack.Decoder().decode
"""An untyped decoder, so that the checks do not depend on the contracts' types."""


def check_supply(
    versions: Iterable[tuple[Account | None, Account]],
    issued: Mapping[str, int],
    reserved: Mapping[str, int] = MappingProxyType({}),
) -> None:
    """Check that a block conserves money and leaves no balance negative or missing.

    For each asset, balances plus reserved funds must grow by exactly the amount issued. `versions`
    holds each changed account before the block (None if new) and after it. `issued` and `reserved`
    map asset codes to the minor units issued and to the net increase in reserved funds.
    """
    imbalances = {code: -amount for code, amount in issued.items()}
    for code, amount in reserved.items():
        imbalances[code] = imbalances.get(code, 0) + amount
    for old_account, new_account in versions:
        previous_balances = {} if old_account is None else dict(old_account.balances)
        for code, amount in new_account.balances:
            if amount < 0:
                fail_invariant(
                    "an account balance is negative",
                    **_describe_account(new_account),
                    asset=code,
                    amount=amount,
                )
            imbalances[code] = imbalances.get(code, 0) + amount - previous_balances.pop(code, 0)
        if previous_balances:
            fail_invariant(
                "a balance entry disappeared from an account", **_describe_account(new_account)
            )
    for code, amount in imbalances.items():
        if amount:
            fail_invariant("supply is not conserved", asset=code, drift=amount)


def check_pending_outcomes(
    state: StateReader, result: BlockResult, interim_digests: Sequence[bytes]
) -> dict[str, int]:
    """Check that each pending payment gets one interim outcome and exactly one final outcome.

    `interim_digests` identifies the block's interim outcomes. A payment may begin and end in one
    block. Returns the net increase in reserved funds per asset code, in minor units, which is read
    from the state records only.
    """
    pending_or_begun = list(interim_digests)
    pending_or_ended = [bytes(resolved.digest) for resolved in result.resolved_payments]
    reserved_changes: dict[str, int] = {}
    for key, new_record in result.records.items():
        if not key.startswith((b"waiting/", b"pending/")):
            continue
        # Every payment that was pending or has begun must still be pending or have ended.
        versions = ((state.record(key), -1, pending_or_begun), (new_record, 1, pending_or_ended))
        for record, sign, digests in versions:
            pending_payment = None if record is None else _parse_pending_record(key, record)
            if pending_payment is not None:
                digest, reserved_funds = pending_payment
                digests.append(digest)
                for code, amount in reserved_funds:
                    reserved_changes[code] = reserved_changes.get(code, 0) + sign * amount
    invariant(
        sorted(pending_or_begun) == sorted(pending_or_ended)
        and len(set(pending_or_ended)) == len(pending_or_ended),
        "a pending payment has no record, or was resolved twice or without an outcome",
        pending_or_begun=len(pending_or_begun),
        pending_or_ended=len(pending_or_ended),
    )
    return reserved_changes


def _parse_pending_record(key: bytes, record: bytes) -> tuple[bytes, list[tuple[str, int]]] | None:
    """Return a pending payment's digest and reserved funds, or None if the payment has ended."""
    fields = _decode(record)
    if key.startswith(b"waiting/"):
        return key[-32:], [(_decode(fields[4])[8], fields[3])]
    return (fields[2], fields[3]) if fields[1] else None


def check_reserved_totals(state: StateReader, result: BlockResult) -> None:
    """Check that the reserved totals in the payers' controls records follow their pending payments.

    Payments that were held before level 4 are not part of these totals.
    """
    imbalances: dict[bytes, Counter[str]] = {}
    for key, value in result.records.items():
        if not key.startswith((b"waiting/", b"pending/")):
            continue
        for record, sign in ((state.record(key), -1), (value, 1)):
            if record is not None:
                payer, amounts = _parse_reserved_funds(key, record)
                totals = imbalances.setdefault(payer, Counter())
                for code, amount in amounts:
                    totals[code] += sign * amount
    for payer, totals in imbalances.items():
        account = result.accounts.get(payer)
        if account is not None:
            # The block may have replaced the seed, which is part of the key.
            prefix = b"controls/" + payer
            old_account = state.account(payer) or account
            old_record = state.record(prefix + old_account.seed)
            key = prefix + account.seed
            new_record = result.records[key] if key in result.records else state.record(key)
            for record, sign in ((old_record, 1), (new_record, -1)):
                if record is None:
                    continue
                reserved_funds = _decode(record)[6]  # `ControlState.reserved`
                for code, amount in reserved_funds:
                    totals[code] += sign * amount
        invariant(
            not any(totals.values()),
            "an account's reserved total does not match its pending payments",
            drift=totals,
        )


def _parse_reserved_funds(key: bytes, record: bytes) -> tuple[bytes, list[tuple[str, int]]]:
    """Return a pending record's payer, and the funds that count towards its reserved totals."""
    fields = _decode(record)
    if key.startswith(b"pending/"):
        return key[12:32], fields[3]
    payment = _decode(fields[4])
    return payment[3], [(payment[8], fields[3])] if fields[0] > 1 else []


def check_blocked_totals(state: StateReader, result: BlockResult) -> None:
    """Check that the totals that stop an account's debits follow its separately stored blocks."""
    imbalances: dict[bytes, dict[str, int]] = defaultdict(lambda: defaultdict(int))
    for key, value in result.records.items():
        if not key.startswith(b"blocked-"):
            continue
        record_type, _, name = key.partition(b"/")
        drift = imbalances[name[:20]]
        for record, sign in ((state.record(key), -1), (value, 1)):
            if record is None:
                continue
            if record_type == b"blocked-amount":
                for _, _, _, code, amount, *_ in _decode(record)[1]:
                    drift["count"] += sign
                    drift[code] += sign * amount
            else:
                _, _, count, amounts = _decode(record)
                for code, amount in (("count", count), *amounts):
                    drift[code] -= sign * amount
    for account_id, drift in imbalances.items():
        invariant(
            not any(drift.values()) and _has_totals_in_controls(state, result, account_id),
            "an account's blocked totals do not match its blocked amounts",
            drift=drift,
        )


def _has_totals_in_controls(state: StateReader, result: BlockResult, account_id: bytes) -> bool:
    account = result.accounts.get(account_id) or state.account(account_id)
    name = account_id + require_present(account, "a blocked account is missing").seed
    totals, controls = (
        result.records[key] if key in result.records else state.record(key)
        for key in (b"blocked-totals/" + name, b"controls/" + name)
    )
    amounts = _decode(totals)[3] if totals else []
    restrictions = _decode(controls)[3] if controls else []
    return [(code, min(amount, AMOUNT_MINOR_MAX)) for code, amount in amounts] == [
        (code, amount) for _, _, _, code, amount, _, actor, _ in restrictions if actor == NO_ACCOUNT
    ]


def check_legs_settled_atomically(
    state: StateReader, block: BlockInput, result: BlockResult
) -> None:
    """Check that all legs of each instruction settled or none, and both sides of each deal.

    The balance of every party to an instruction must have changed by exactly what the block's
    outcomes say, and must not be negative after any of them. Payments that are offset against each
    other (cause FUNDED) count as one step.
    """
    block_txs = [checked.transaction for checked in block.transactions]
    transactions = [*block_txs, *(resolved.transaction for resolved in result.resolved_payments)]
    legs = [leg for tx in transactions if type(tx) is Instruction for leg in tx.legs]
    parties = {account_id for leg in legs for account_id in (leg.debtor, leg.creditor)}
    if not parties:
        return
    old_accounts = {account_id: state.account(account_id) for account_id in parties}
    expected_balances = {
        account_id: Counter(dict(account.balances if account else ()))
        for account_id, account in old_accounts.items()
    }
    unmatched_sides: Counter[object] = Counter()
    for transaction, outcome in _iter_party_outcomes(parties, transactions, result.outcomes):
        for posting in derive_postings(transaction, outcome):
            if posting.account in parties:
                party_balances = expected_balances[AccountId(posting.account)]
                party_balances[posting.asset] += posting.in_minor - posting.out_minor
                if party_balances[posting.asset] < 0 and outcome.cause != Cause.FUNDED:
                    fail_invariant("an outcome overdraws an account", index=outcome.index)
        is_settled = outcome.status == Status.SETTLED
        if is_settled and isinstance(transaction, Instruction) and transaction.counterparty:
            terms = transaction.request, transaction.legs
            unmatched_sides[terms] += 1 if outcome.cause == Cause.TRANSACTION else -1
    invariant(not any(unmatched_sides.values()), "one side of a deal settled without the other")
    for account_id, party_balances in expected_balances.items():
        new_account = result.accounts.get(account_id) or old_accounts[account_id]
        if new_account is not None and Counter(dict(new_account.balances)) != party_balances:
            fail_invariant(
                "a balance does not follow from the legs that settled",
                **_describe_account(new_account),
            )


def _iter_party_outcomes(
    parties: AbstractSet[AccountId], transactions: Sequence[Transaction], leaves: Sequence[bytes]
) -> Iterator[tuple[Transaction, Outcome]]:
    """Yield each outcome that may involve one of `parties`, with its transaction."""
    for transaction, leaf in zip(transactions, leaves, strict=True):
        if type(transaction) is Transfer or type(transaction) is Payment:
            if transaction.account not in parties and transaction.creditor not in parties:
                continue
        elif type(transaction) is Attest:
            continue
        yield transaction, OUTCOME.decode_trusted(leaf)


def check_records(records: Iterable[bytes], level: Level) -> None:
    """Check that every record key is defined at this protocol level.

    Older releases refuse a ledger that contains other records.
    """
    record_types = _record_types(level.records)
    for key in records:
        if key.partition(b"/")[0] not in record_types:
            fail_invariant(
                "the block wrote a record type that its protocol level does not define",
                key=key,
                level=level.number,
            )


@cache
def _record_types(records: tuple[tuple[str, int], ...]) -> frozenset[bytes]:
    return frozenset(name.encode() for name, _ in records)


def _describe_account(account: Account) -> dict[str, object]:
    """Return the fields that identify an account in an error.

    The seed is omitted because it blinds the account's leaf in the state tree.
    """
    return {"participant": account.participant, "serial": account.serial}


def check_processed_exactly_once(result: BlockResult, tx_count: int) -> None:
    """Check that each transaction in the block has exactly one outcome and one replay protection
    entry.

    Each must also have either used its id or been rejected without using it. Held payments resolved
    in this block have an outcome too, but were consumed in an earlier block.
    """
    invariant(
        len(result.outcomes) - len(result.resolved_payments) == len(result.reasons) == tx_count,
        "the number of outcomes does not match the number of transactions",
        outcomes=len(result.outcomes),
        ended=len(result.resolved_payments),
        transactions=tx_count,
    )
    invariant(
        len(result.used_ids) + len(result.rejected_without_id) == tx_count,
        "a transaction was consumed twice or not at all",
        taken=len(result.used_ids),
        rejected_without_id=len(result.rejected_without_id),
        transactions=tx_count,
    )
    entry_bytes = sum(map(len, result.replay_entries.values()))
    invariant(
        entry_bytes == ENTRY_BYTES * tx_count,
        "the number of expiry window entries does not match the number of transactions",
        bytes=entry_bytes,
        transactions=tx_count,
    )
