"""Derives the rows that describe the state at the end of a day.

Accounts are visited by bank and serial number, because the scan order of an encrypted database
differs between runs.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from tallystick.contracts.aml.measures import MEASURES, Source, rule_number
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.state import (
    ASSET,
    PARTICIPANT,
    RULES_KEY,
    Account,
    asset_key,
    participant_key,
)
from tallystick.network.proofs.aml_findings import DAY_S, DECISIONS
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    POLICY_RECORD,
    ControlsRecord,
    StoredLimitSet,
    bank_role_key,
    controls_key,
    customer_key,
    policy_key,
)
from tallystick.network.proofs.governance_records import (
    ROLE,
    SETTLEMENT_ACCOUNT,
    ScoreRule,
    in_force,
    limits_in,
)
from tallystick.network.proofs.hold_records import WAITING, waiting_codec
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import ParticipantEntry, account_id
from tallystick.network.wire.transactions import Payment
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.export import tables
from tallystick.node.maintenance.export.block_rows import describe_rule, fixed_window_s
from tallystick.node.maintenance.export.tables import Row, Table

_WINDOWS_S: Final = (0, 3_600, DAY_S, 7 * DAY_S, 31 * DAY_S)
"""The length of each `Period`."""
_FLAGS: Final = (
    RestrictionFlag.REVIEW,
    RestrictionFlag.NO_DEBITS,
    RestrictionFlag.NO_CREDITS,
    RestrictionFlag.CLOSED,
)
_NO_CONTROLS: Final = ControlsRecord()


def state_rows(ledger: Ledger, banks: Mapping[int, str]) -> Iterator[tuple[Table, list[Row]]]:
    """Yield the rows of the ledger's last final state, which must be written to its store."""
    state = _State(ledger, banks)
    yield tables.ASSETS, list(state.assets())
    yield tables.LIMITS, [*state.fixed_limits(), *state.tier_limits(None)]
    for bank in ledger.genesis.participants:
        yield tables.LIMITS, list(state.tier_limits(bank))
        yield from state.accounts(bank)


class _State:
    """Reads a ledger's final state."""

    def __init__(self, ledger: Ledger, banks: Mapping[int, str]) -> None:
        self._ledger, self._banks, self._record = ledger, banks, ledger.state.record
        self._codes: list[str] = []
        self._held: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        """The funds of payments that were held before level 4, which controls records omit."""
        for stored_key, _ in ledger.store.scan(schema.RECORD):
            key = stored_key.removeprefix(schema.RECORD)
            if key.startswith(asset_key("")):
                self._codes.append(key.removeprefix(asset_key("")).decode())
            elif key.startswith(WAITING):
                value = self._required(key)
                record = waiting_codec(value).decode_own(value)
                if record.format == 1 and isinstance(payment := decode(record.payment), Payment):
                    self._held[payment.account][payment.asset] += record.held_minor
        self._codes.sort()

    def _required(self, key: bytes) -> bytes:
        return present(self._record(key), "a state record is missing", key=key)

    def _controls(self, key: bytes) -> ControlsRecord:
        value = self._record(key)
        return _NO_CONTROLS if value is None else CONTROLS_RECORD.decode_own(value)

    def assets(self) -> Iterator[Row]:
        for code in self._codes:
            each = ASSET.decode_own(self._required(asset_key(code)))
            issuer = self._banks[each.issuer]
            yield code, each.exponent, issuer, each.supply_minor, each.supply_cap_minor

    def fixed_limits(self) -> Iterator[Row]:
        """Yield the network's rules R01, R02, R04 and R28."""
        limits = in_force(limits_in(self._record(RULES_KEY)), self._ledger.height)
        for each in sorted(limits, key=lambda limit: (limit.asset, limit.tier, limit.rule)):
            threshold, action, if_missing = each.limit_minor, "reject", None
            if each.rule == R28:
                if (score := ScoreRule.of(each.limit_minor)) is None:
                    continue
                threshold, action = score.high_points, "hold" if score.high_waits else "report"
                if_missing = "hold" if score.none_waits else "allow"
            yield (
                *(None, None, each.asset, each.tier, each.rule, fixed_window_s(each.rule)),
                *(*describe_rule(each.rule), threshold, action, if_missing, None, each.from_height),
            )

    def tier_limits(self, bank: ParticipantEntry | None) -> Iterator[Row]:
        """Yield a bank's limit rows for tiers, or the network's for None."""
        source, name = (
            (Source.NETWORK, None) if bank is None else (Source.BANK, self._banks[bank.id])
        )
        for code in self._codes:
            value = self._record(policy_key(None if bank is None else bank.id, code))
            tiers = () if value is None else POLICY_RECORD.decode_own(value).tiers
            for tier, stored in enumerate(tiers):
                if stored is not None:
                    yield from _limit_rows((name, None, code, tier), source, stored)

    def accounts(self, bank: ParticipantEntry) -> Iterator[tuple[Table, list[Row]]]:
        count = PARTICIPANT.decode_own(self._required(participant_key(bank.id))).next_serial
        bank_name = self._banks[bank.id]
        role = self._record(bank_role_key(bank.id, SETTLEMENT_ACCOUNT))
        settles = None if role is None else ROLE.decode_own(role).holder
        for serial in range(count):
            id_ = account_id(self._ledger.chain, bank.id, serial)
            account, name = present(self._ledger.account(id_), "an account is missing"), id_.hex()
            own = self._controls(controls_key(id_, account.seed))
            customer, is_settlement = own.customer.hex() or None, not serial or id_ == settles
            yield (
                tables.ACCOUNTS,
                [(name, bank_name, serial, account.tier, customer, is_settlement)],
            )
            yield tables.BALANCES, self._balances(id_, bank_name, account, own)
            for code, stored in own.limits:
                owner = bank_name, name, code, None
                yield tables.LIMITS, list(_limit_rows(owner, Source.ACCOUNT, stored))
            if own.restrictions:
                yield tables.RESTRICTIONS, list(_restrictions(name, bank_name, own, shared=False))
            if own.customer:
                whole = self._controls(customer_key(bank.id, own.customer))
                yield tables.RESTRICTIONS, list(_restrictions(name, bank_name, whole, shared=True))

    def _balances(self, id_: bytes, bank: str, account: Account, own: ControlsRecord) -> list[Row]:
        reserved, held = dict(own.reserved), self._held.get(id_, Counter())
        return [
            (id_.hex(), code, bank, available_minor, reserved.get(code, 0) + held[code])
            for code, available_minor in account.balances
        ]


def _limit_rows(owner: Row, source: Source, stored: StoredLimitSet) -> Iterator[Row]:
    for row in stored.rows:
        rule, attested = rule_number(source, row), MEASURES[row.measure].attested
        yield (
            *(*owner, rule, _WINDOWS_S[row.period], *describe_rule(rule), row.threshold),
            DECISIONS[row.action].lower(),
            DECISIONS[row.if_missing].lower() if attested else None,
            *(row.visible, stored.height),
        )


def _restrictions(account: str, bank: str, record: ControlsRecord, shared: bool) -> Iterator[Row]:
    for each in record.restrictions:
        yield (
            *(account, shared, each.by_authority, each.reference.hex(), bank),
            *(bool(each.flags & flag) for flag in _FLAGS),
            *(each.asset or None, each.amount_minor, each.creditor.hex() or None, each.height),
        )
