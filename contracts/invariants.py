"""Invariant checks that run after every executed block.

They verify that money is conserved, no balance is negative, each transaction is consumed once, and
each record type exists at the current protocol level. They read only the block's writes and share
no code with the contracts. They stay enabled in production, where an `InvariantError` halts the
node before it signs the block. They cost less than a microsecond per changed account.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType

import msgspec

from tallystick.contracts.protocol_levels import Level
from tallystick.contracts.state import Account, BlockResult, StateReader
from tallystick.network.proofs.expiry_windows import ENTRY_BYTES, NAME_BYTES, WAITS
from tallystick.network.wire.errors import broken, invariant

_decode = msgspec.msgpack.Decoder().decode
"""An untyped decoder, so that the checks do not depend on the contracts' types."""


def check_supply(
    versions: Iterable[tuple[Account | None, Account]],
    issued: Mapping[str, int],
    set_aside: Mapping[str, int] = MappingProxyType({}),
) -> None:
    """Check that a block conserves money and leaves no balance negative or missing.

    For each asset, balances plus reserved funds must grow by exactly the amount issued. `versions`
    holds each changed account before the block (None if new) and after it. `issued` and `set_aside`
    map asset codes to the minor units issued and to the net increase in reserved funds.
    """
    drift = {code: -amount for code, amount in issued.items()}
    for code, amount in set_aside.items():
        drift[code] = drift.get(code, 0) + amount
    for before, after in versions:
        held = {} if before is None else dict(before.balances)
        for code, amount in after.balances:
            if amount < 0:
                broken("an account balance is negative", **_name(after), asset=code, amount=amount)
            drift[code] = drift.get(code, 0) + amount - held.pop(code, 0)
        if held:
            broken("a balance entry disappeared from an account", **_name(after))
    for code, amount in drift.items():
        if amount:
            broken("supply is not conserved", asset=code, drift=amount)


def check_waiting(state: StateReader, result: BlockResult) -> dict[str, int]:
    """Check that each payment held for manual review gets a provisional outcome when it is held,
    and exactly one final outcome when it is resolved.

    Returns the net increase in reserved funds per asset code, in minor units. Held payments are
    read from the state records only.
    """
    began, gone, moved = 0, [], dict[str, int]()
    for key, value in result.records.items():
        if not key.startswith(b"waiting/"):
            continue
        before = state.record(key)
        for record, sign in ((before, -1), (value, 1)):
            if record is not None:
                held_minor, payment = _decode(record)[3:5]
                code = _decode(payment)[8]
                moved[code] = moved.get(code, 0) + sign * held_minor
        if before is None:
            invariant(
                value is not None, "a payment was held and resolved in the same block", key=key
            )
            began += 1
        elif value is None:
            gone.append(key[-32:])
    flags = b"".join([entries[NAME_BYTES::ENTRY_BYTES] for entries in result.consumed.values()])
    waits = flags.count(WAITS)
    invariant(
        began == waits,
        "the number of held payment records does not match the number of held outcomes",
        records=began,
        outcomes=waits,
    )
    ended = [each.digest for each in result.ended]
    invariant(
        sorted(gone) == sorted(ended), "a held payment was resolved twice or without an outcome"
    )
    return moved


def check_records(records: Iterable[bytes], level: Level) -> None:
    """Check that every record key is defined at this protocol level.

    Older releases refuse a ledger that contains other records.
    """
    known = {name.encode() for name, _ in level.records}
    for key in records:
        if key.partition(b"/")[0] not in known:
            broken(
                "the block wrote a record type that its protocol level does not define",
                key=key,
                level=level.number,
            )


def _name(account: Account) -> dict[str, object]:
    """Return the fields that identify an account in an error.

    The seed is omitted because it blinds the account's leaf in the state tree.
    """
    return {"participant": account.participant, "serial": account.serial}


def check_consumed_once(result: BlockResult, transactions: int) -> None:
    """Check that each transaction in the block has exactly one outcome and one replay protection
    entry.

    Each must also have either used its id or been rejected without using it. Held payments resolved
    in this block have an outcome too, but were consumed in an earlier block.
    """
    invariant(
        len(result.outcomes) - len(result.ended) == len(result.reasons) == transactions,
        "the number of outcomes does not match the number of transactions",
        outcomes=len(result.outcomes),
        ended=len(result.ended),
        transactions=transactions,
    )
    invariant(
        len(result.taken) + len(result.rejected_without_id) == transactions,
        "a transaction was consumed twice or not at all",
        taken=len(result.taken),
        rejected_without_id=len(result.rejected_without_id),
        transactions=transactions,
    )
    entries = sum(map(len, result.consumed.values()))
    invariant(
        entries == ENTRY_BYTES * transactions,
        "the number of expiry window entries does not match the number of transactions",
        bytes=entries,
        transactions=transactions,
    )
