"""Derives the rows that describe the state at the end of a day.

Accounts are visited by bank and serial number, because the scan order of an encrypted database
differs between runs.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from tallystick.common.errors import require_present
from tallystick.common.time_units import DAY_S
from tallystick.contracts.aml.measures import MEASURES, Source, encode_rule_number
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.state import (
    ASSET,
    PARTICIPANT,
    RULES_KEY,
    Account,
    asset_key,
    participant_key,
)
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.proofs.control_records import (
    BLOCKED_AMOUNT,
    BLOCKED_AMOUNT_RECORD,
    CONTROLS_RECORD,
    POLICY_RECORD,
    ControlsRecord,
    Restriction,
    StoredLimitSet,
    bank_role_key,
    controls_key,
    customer_key,
    parse_blocked_account,
    policy_key,
)
from tallystick.network.proofs.governance_records import (
    ROLE,
    SETTLEMENT_ACCOUNT,
    ScoreRule,
    decode_limits,
    limits_in_force,
)
from tallystick.network.proofs.hold_records import WAITING, select_held_payment_codec
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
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


def iter_state_rows(ledger: Ledger, banks: Mapping[int, str]) -> Iterator[tuple[Table, list[Row]]]:
    """Yield the rows of the ledger's last final state, which must be written to its store."""
    state = _StateReader(ledger, banks)
    yield tables.ASSETS, list(state.iter_asset_rows())
    yield tables.LIMITS, [*state.iter_fixed_limit_rows(), *state.iter_tier_limit_rows(None)]
    for bank in map(ParticipantId, banks):
        yield tables.LIMITS, list(state.iter_tier_limit_rows(bank))
        yield from state.iter_account_rows(bank)


class _StateReader:
    """Reads a ledger's final state."""

    def __init__(self, ledger: Ledger, banks: Mapping[int, str]) -> None:
        self._ledger = ledger
        self._banks = banks
        self._record = ledger.state.record
        self._asset_codes: list[str] = []
        self._legacy_holds: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        """The funds of payments that were held before level 4, which controls records omit."""
        self._block_keys: defaultdict[bytes, list[bytes]] = defaultdict(list)
        """The keys of each account's separately stored blocks."""
        asset_prefix = asset_key("")
        for stored_key, _ in ledger.store.scan(schema.RECORD):
            key = stored_key.removeprefix(schema.RECORD)
            if key.startswith(asset_prefix):
                self._asset_codes.append(key.removeprefix(asset_prefix).decode())
            elif key.startswith(BLOCKED_AMOUNT):
                self._block_keys[parse_blocked_account(key)].append(key)
            elif key.startswith(WAITING):
                value = self._require_record(key)
                record = select_held_payment_codec(value).decode_trusted(value)
                payment = decode(record.payment) if record.format == 1 else None
                if isinstance(payment, Payment):
                    self._legacy_holds[payment.account][payment.asset] += record.held_minor
        self._asset_codes.sort()

    def _require_record(self, key: bytes) -> bytes:
        return require_present(self._record(key), "a state record is missing", key=key)

    def _read_controls(self, key: bytes) -> ControlsRecord:
        value = self._record(key)
        return _NO_CONTROLS if value is None else CONTROLS_RECORD.decode_trusted(value)

    def _iter_restrictions(self, id_: bytes, controls: ControlsRecord) -> Iterator[Restriction]:
        """Yield an account's restrictions, with each separate block instead of their totals."""
        yield from (entry for entry in controls.restrictions if not entry.is_total)
        for key in sorted(self._block_keys.get(id_, ())):
            yield from BLOCKED_AMOUNT_RECORD.decode_trusted(self._require_record(key)).restrictions

    def iter_asset_rows(self) -> Iterator[Row]:
        for code in self._asset_codes:
            asset = ASSET.decode_trusted(self._require_record(asset_key(code)))
            issuer = self._banks[asset.issuer]
            yield code, asset.exponent, issuer, asset.supply_minor, asset.supply_cap_minor

    def iter_fixed_limit_rows(self) -> Iterator[Row]:
        """Yield the network's rules R01, R02, R04 and R28."""
        limits = limits_in_force(decode_limits(self._record(RULES_KEY)), self._ledger.height)
        for limit in sorted(limits, key=lambda limit: (limit.asset, limit.tier, limit.rule)):
            threshold = limit.limit_minor
            action = "reject"
            if_missing = None
            if limit.rule == R28:
                if (score := ScoreRule.from_limit(limit.limit_minor)) is None:
                    continue
                threshold = score.high_points
                action = "hold" if score.high_waits else "report"
                if_missing = "hold" if score.none_waits else "allow"
            yield (
                None,  # bank
                None,  # account
                limit.asset,
                limit.tier,
                limit.rule,
                fixed_window_s(limit.rule),
                *describe_rule(limit.rule),
                threshold,
                action,
                if_missing,
                None,
                limit.from_height,
            )

    def iter_tier_limit_rows(self, bank: ParticipantId | None) -> Iterator[Row]:
        """Yield a bank's limit rows for tiers, or the network's for None."""
        source, bank_name = (
            (Source.NETWORK, None) if bank is None else (Source.BANK, self._banks[bank])
        )
        for code in self._asset_codes:
            value = self._record(policy_key(bank, code))
            tiers = () if value is None else POLICY_RECORD.decode_trusted(value).tiers
            for tier, limit_set in enumerate(tiers):
                if limit_set is not None:
                    yield from _iter_limit_rows((bank_name, None, code, tier), source, limit_set)

    def iter_account_rows(self, bank: ParticipantId) -> Iterator[tuple[Table, list[Row]]]:
        """Yield the account, balance, limit and restriction rows of a bank's accounts."""
        count = PARTICIPANT.decode_trusted(self._require_record(participant_key(bank))).next_serial
        bank_name = self._banks[bank]
        role = self._record(bank_role_key(bank, SETTLEMENT_ACCOUNT))
        settlement_account = None if role is None else ROLE.decode_trusted(role).holder
        for serial in range(count):
            id_ = account_id(self._ledger.chain, bank, serial)
            account = require_present(self._ledger.account(id_), "an account is missing")
            account_hex = id_.hex()
            controls = self._read_controls(controls_key(id_, account.seed))
            customer = controls.customer.hex() or None
            is_settlement = serial == 0 or id_ == settlement_account
            account_row = (account_hex, bank_name, serial, account.tier, customer, is_settlement)
            yield tables.ACCOUNTS, [account_row]
            yield tables.BALANCES, self._build_balance_rows(id_, bank_name, account, controls)
            for code, limit_set in controls.limits:
                owner = bank_name, account_hex, code, None
                yield tables.LIMITS, list(_iter_limit_rows(owner, Source.ACCOUNT, limit_set))
            if controls.restrictions:
                restrictions = self._iter_restrictions(id_, controls)
                rows = _iter_restriction_rows(account_hex, bank_name, restrictions, shared=False)
                yield tables.RESTRICTIONS, list(rows)
            if controls.customer:
                customer_controls = self._read_controls(customer_key(bank, controls.customer))
                rows = _iter_restriction_rows(
                    account_hex, bank_name, customer_controls.restrictions, shared=True
                )
                yield tables.RESTRICTIONS, list(rows)

    def _build_balance_rows(
        self, id_: bytes, bank: str, account: Account, controls: ControlsRecord
    ) -> list[Row]:
        reserved = dict(controls.reserved)
        held = self._legacy_holds.get(id_, Counter())
        return [
            (id_.hex(), code, bank, available_minor, reserved.get(code, 0) + held[code])
            for code, available_minor in account.balances
        ]


def _iter_limit_rows(owner: Row, source: Source, limit_set: StoredLimitSet) -> Iterator[Row]:
    for row in limit_set.rows:
        rule = encode_rule_number(source, row)
        attested = MEASURES[row.measure].attested
        yield (
            *(*owner, rule, _WINDOWS_S[row.period], *describe_rule(rule), row.threshold),
            DECISIONS[row.action].lower(),
            DECISIONS[row.if_missing].lower() if attested else None,
            *(row.visible, limit_set.height),
        )


def _iter_restriction_rows(
    account: str, bank: str, restrictions: Iterable[Restriction], shared: bool
) -> Iterator[Row]:
    for restriction in restrictions:
        yield (
            account,
            shared,
            restriction.by_authority,
            restriction.reference.hex(),
            bank,
            *(bool(restriction.flags & flag) for flag in _FLAGS),
            restriction.asset or None,
            restriction.amount_minor,
            restriction.creditor.hex() or None,
            restriction.height,
        )
