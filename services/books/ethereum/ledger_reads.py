"""Reads the ledger data for Ethereum JSON-RPC requests from one database snapshot, limited to what
the caller may see.

It implements the `Reads` interface. The tables store only the last 8 bytes of each digest, so full
digests come from the stored blocks. The usual visibility rules (`VISIBLE_DETAILS`) apply.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, Select, and_, false, func, literal_column, or_, select

from tallystick.network.ethereum.addresses import Holder, resolve_address
from tallystick.network.ethereum.errors import LIMIT_EXCEEDED, REFUSED, RpcError
from tallystick.network.ethereum.json_objects import ZERO_ADDRESS
from tallystick.network.ethereum.ledger_port import LOGS_MAX, Block, EthereumPayment, LogQuery
from tallystick.network.proofs.receipt_batches import PAYMENT_PROOFS, pack_proofs
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Status
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transfer,
)
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.books.ethereum.account_cache import AccountCache, read_latest_balance
from tallystick.services.books.ethereum.payer_signatures import has_signed_debit
from tallystick.services.database.blocks.block_ranges import is_following_feed
from tallystick.services.database.blocks.decoded_transactions import ISSUE, REDEEM
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import (
    LedgerPosition,
    decode_position,
    first_block_position,
    last_block_position,
)
from tallystick.services.database.queries.account_lookup import get_limit_usage
from tallystick.services.database.queries.gaps import require_known_state, require_no_blocking_gap
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import REMOVAL_KINDS, id_suffix
from tallystick.services.database.unknown_entries import known_row_condition
from tallystick.services.database.view_models import Usage
from tallystick.services.database.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer

SCANNED_MAX: Final = 100_000
"""Maximum number of payments scanned for one log query."""
_UNAUTHENTICATED_REASONS: Final = (
    RejectReason.WRONG_KEYS.number,
    RejectReason.UNKNOWN_ACCOUNT.number,
)
"""Rejections that anyone can cause, and that say nothing about the real payment with that
digest.
"""
_PAYER, _PAYEE = 0, 1
_KINDS: Final = [
    NUMBER_BY_KIND[kind] for kind in (Issue, Transfer, Payment, Seize, Instruction, Redeem)
]


class LedgerReads:
    """Ledger reads for Ethereum JSON-RPC, valid for the lifetime of one snapshot."""

    def __init__(
        self,
        snapshot: ReadSnapshot,
        viewer: Viewer,
        digests: DigestCache,
        accounts: AccountCache | None = None,
    ) -> None:
        self._snapshot = snapshot
        self._viewer = viewer
        self._digests = digests
        self._accounts = accounts or AccountCache()

    @property
    def height(self) -> int:
        """The height of the latest block in the database snapshot.

        `Reads` documents this and the other methods.
        """
        return self._snapshot.as_of.height

    # Accounts

    def find_address_holder(self, address: bytes) -> Holder | None:
        cached = self._accounts.find(self._snapshot, address)
        return None if cached is None else cached.holder

    def list_spendable_accounts(self, address: bytes) -> Sequence[Holder]:
        rows = self._snapshot.connection.execute(self._select_spendable_accounts([address]))
        return [Holder(row.account, row.address) for row in rows]

    def has_paid_from(self, address: bytes, holder: Holder) -> bool:
        pair = address, holder.account
        if pair not in self._accounts.signers:
            account = self._accounts.find(self._snapshot, holder.account)
            if account is None or not has_signed_debit(self._snapshot, account, address):
                return False
            self._accounts.signers.put(pair, None)
        return True

    def is_callers(self, holder: Holder) -> bool:
        account = self._accounts.find(self._snapshot, holder.account)
        return account is not None and self._viewer.owns(holder.account, account.participant)

    # -- blocks and payments

    def block(self, which: int | bytes) -> Block | None:
        if isinstance(which, int):
            require_no_blocking_gap(self._snapshot, self._viewer, which, which)
        blocks = self._snapshot.tables.blocks
        parents = blocks.alias()
        column = blocks.c.link if isinstance(which, bytes) else blocks.c.height
        row = self._snapshot.connection.execute(
            select(blocks.c.height, blocks.c.link, parents.c.link, blocks.c.time_ms)
            .select_from(blocks.outerjoin(parents, parents.c.height == blocks.c.height - 1))
            .where(column == which)
        ).one_or_none()
        if row is None:
            return None
        height, link, parent, time_ms = row
        return Block(height, link, parent or bytes(32), time_ms)

    def list_payments_in_block(self, height: int) -> Sequence[EthereumPayment]:
        require_no_blocking_gap(self._snapshot, self._viewer, height, height)
        position = self._snapshot.tables.payments.c.position
        in_block = position.between(first_block_position(height), last_block_position(height))
        return self._fetch_payments(self._select_legs(in_block))

    def payment(self, digest: bytes) -> EthereumPayment | None:
        suffix_matches = self._snapshot.tables.payments.c.digest_end == id_suffix(digest)
        candidates = self._fetch_payments(self._select_legs(suffix_matches))
        return next((candidate for candidate in candidates if candidate.digest == digest), None)

    def find_opening_position(self, account: bytes) -> tuple[int, int] | None:
        accounts = self._snapshot.tables.accounts.c
        position = self._snapshot.connection.execute(
            select(accounts.opened).where(accounts.account == account)
        ).scalar()
        if not position:  # the account does not exist, or dates from genesis
            return None
        place = decode_position(position)
        return place.height, place.index

    def proofs(self, places: Sequence[tuple[int, int]], heights: Sequence[int]) -> bytes:
        """Return the encoded proofs of these blocks and the receipts that the viewer may see."""
        position = self._snapshot.tables.payments.c.position
        is_requested = position.in_([LedgerPosition(*pair).position for pair in places])
        rows = self._snapshot.connection.execute(
            self._select_legs(is_requested).order_by(position)
        ).all()
        builder = ReceiptBuilder(self._snapshot.connection)
        allowed_positions = dict.fromkeys(
            row.position for row in rows if self._can_see_receipt(row)
        )
        receipts = [
            builder.build_receipt(decode_position(stored_position))
            for stored_position in allowed_positions
        ]
        block_proofs = [
            builder.get_block_proof(height) for height in heights if 0 < height <= self.height
        ]
        return PAYMENT_PROOFS.encode(pack_proofs(receipts, block_proofs))

    def _can_see_receipt(self, row: Row[*tuple[Any, ...]]) -> bool:
        side = self._viewer.get_payment_relationship(
            row.payer, row.payer_bank, row.payee, row.payee_bank
        )
        return self._can_see_payment(row) and PaymentDetail.RECEIPT in VISIBLE_DETAILS[side]

    def transfers(self, query: LogQuery) -> Sequence[EthereumPayment]:
        """Return the settled legs that match a log filter, in ledger order."""
        require_no_blocking_gap(self._snapshot, self._viewer, query.first, query.last)
        payments = self._snapshot.tables.payments.c
        in_range = payments.position.between(
            first_block_position(query.first), last_block_position(query.last)
        )
        statement = self._select_legs(in_range, payments.status == int(Status.SETTLED))
        filter_numbers = self._resolve_filter(query)
        if filter_numbers is None or query.last < query.first:
            return ()
        payers, payees, asset_numbers = filter_numbers
        # In logs, an issuance comes from the zero address, and a redemption goes to it.
        includes_issues = ZERO_ADDRESS in (query.payers or ())
        includes_burns = ZERO_ADDRESS in (query.payees or ())
        if payees is not None and not includes_burns:
            statement = statement.where(self._has_entry_condition(payees, _PAYEE, query))
        elif payers and not includes_issues:
            statement = statement.where(self._has_entry_condition(payers, _PAYER, query))
        elif self.last_scannable_height(query.first, query.last) < query.last:
            raise RpcError(
                LIMIT_EXCEEDED,
                f"The block range has more than {SCANNED_MAX:,} payments. Request fewer blocks, "
                "or filter by account.",
            )
        if payers is not None:
            is_issue = payments.kind == ISSUE if includes_issues else false()
            is_from_payer = and_(payments.kind != ISSUE, payments.payer.in_(payers))
            statement = statement.where(or_(is_issue, is_from_payer))
        if payees is not None:
            is_burn = payments.kind == REDEEM if includes_burns else false()
            statement = statement.where(or_(is_burn, payments.payee.in_(payees)))
        if asset_numbers is not None:
            statement = statement.where(payments.asset.in_(asset_numbers))
        # A caller cannot narrow a query below one block, so a block is never cut off.
        rows_max = LOGS_MAX + 1 if query.first < query.last else None
        statement = statement.order_by(payments.position).limit(rows_max)
        rows = self._snapshot.connection.execute(statement).all()
        if len(rows) == rows_max:
            raise RpcError(
                LIMIT_EXCEEDED,
                f"The query matches more than {LOGS_MAX:,} logs. Request fewer blocks.",
            )
        return sorted(self._build_legs(rows), key=lambda leg: (leg.height, leg.log_index))

    def last_scannable_height(self, first: int, last: int) -> int:
        """Return the block at which a scan of this range must stop to respect `SCANNED_MAX`."""
        position = self._snapshot.tables.payments.c.position
        first_excluded = self._snapshot.connection.execute(
            select(position)
            .where(position.between(first_block_position(first), last_block_position(last)))
            .order_by(position)
            .offset(SCANNED_MAX)
            .limit(1)
        ).scalar()
        if first_excluded is None:
            return last
        return max(first, decode_position(first_excluded).height - 1)

    def _resolve_filter(self, query: LogQuery) -> tuple[Any, Any, Any] | None:
        """Translate a filter's payers, payees and assets into their internal database numbers.
        Return None if no payment can match.

        The result has one item for each of the three. An item that is None matches any value.
        """
        table = self._snapshot.tables.assets.c
        codes = query.assets
        assets = None
        if codes is not None:
            asset_query = select(table.number).where(table.code.in_(sorted(codes)))
            assets = list(self._snapshot.connection.scalars(asset_query))
        payers = self._resolve_account_numbers(query.payers)
        payees = self._resolve_account_numbers(query.payees)
        no_payer_matches = payers == [] and ZERO_ADDRESS not in (query.payers or ())
        no_payee_matches = payees == [] and ZERO_ADDRESS not in (query.payees or ())
        if no_payer_matches or no_payee_matches or assets == []:
            return None
        return payers, payees, assets

    def _resolve_account_numbers(self, addresses: frozenset[bytes] | None) -> list[int] | None:
        """Resolve Ethereum addresses to internal account numbers.

        The rules are the same as in `resolve_address`. Raises `RpcError` if an address is
        ambiguous.
        """
        if addresses is None:
            return None
        accounts = self._snapshot.tables.accounts.c
        sorted_addresses = sorted(addresses)
        rows = self._snapshot.connection.execute(
            select(accounts.number, accounts.address, accounts.account).where(
                or_(accounts.address.in_(sorted_addresses), accounts.account.in_(sorted_addresses))
            )
        ).all()
        matches: defaultdict[bytes, set[int]] = defaultdict(set)
        for row in rows:
            for address in addresses & {row.address, row.account}:
                matches[address].add(row.number)
        for row in self._snapshot.connection.execute(self._select_spendable_accounts(addresses)):
            matches[row.spender].add(row.number)
        for address, numbers in matches.items():
            if len(numbers) > 1 and (holder := resolve_address(self, address)):
                account = self._accounts.find(self._snapshot, holder.account)
                matches[address] = {account.number} if account else set()
        return sorted(set[int]().union(*matches.values()))

    def _select_spendable_accounts(self, addresses: Collection[bytes]) -> Select[*tuple[Any, ...]]:
        """Build the query for the accounts from which the keys with these Ethereum addresses can
        spend without a second signature. The oldest account comes first.
        """
        accounts, keys = self._snapshot.tables.accounts, self._snapshot.tables.keys
        return (
            select(
                keys.c.address.label("spender"),
                accounts.c.number,
                accounts.c.account,
                accounts.c.address,
            )
            .select_from(keys.join(accounts, accounts.c.number == keys.c.account))
            .where(keys.c.address.in_(sorted(addresses)))
            .order_by(accounts.c.number)
        )

    def _has_entry_condition(
        self, accounts: list[int], side: int, query: LogQuery
    ) -> ColumnElement[bool]:
        """Return an indexed SQL condition that matches payments with an entry in one of these
        accounts.
        """
        entries = self._snapshot.tables.entries.c
        assets = select(self._snapshot.tables.assets.c.number)
        position = self._snapshot.tables.payments.c.position
        position_range = first_block_position(query.first), last_block_position(query.last)
        entries_in_range = select(entries.position).where(entries.position.between(*position_range))
        # Each leg has two consecutive side numbers: the payer's and the payee's.
        own_entries = entries_in_range.where(
            entries.account.in_(accounts),
            entries.asset.in_(assets),
            entries.side.in_(range(side, 2 * bounds.LEGS_MAX, 2)),
        )
        if self._snapshot.shard is None:
            return position.in_(own_entries)
        # Another shard's account has no entries. It is the counterparty of one, or is issued to.
        issues = self._snapshot.tables.payments.alias().c
        issue_positions = select(issues.position).where(
            issues.kind == literal_column(str(ISSUE)),
            issues.asset.in_(assets),
            issues.position.between(*position_range),
        )
        return position.in_(
            own_entries.union_all(
                entries_in_range.where(entries.other.in_(accounts)), issue_positions
            )
        )

    def _select_legs(self, *conditions: ColumnElement[bool]) -> Select[*tuple[Any, ...]]:
        """Build the query for the legs that have a final outcome and that the viewer may see."""
        tables = self._snapshot.tables
        payments, assets, blocks = tables.payments, tables.assets, tables.blocks
        payers = tables.accounts.alias("payers")
        payees = tables.accounts.alias("payees")
        columns = payments.c
        joined_tables = (
            payments.join(payers, payers.c.number == columns.payer)
            .outerjoin(payees, payees.c.number == columns.payee)
            .join(assets, assets.c.number == columns.asset)
            .join(blocks, blocks.c.height == height_expression(columns.position))
        )
        return (
            select(
                columns.position,
                columns.leg,
                columns.kind,
                columns.status,
                columns.reason,
                columns.amount_minor,
                assets.c.code,
                blocks.c.link,
                blocks.c.time_ms,
                payers.c.account.label("payer"),
                payers.c.participant.label("payer_bank"),
                func.coalesce(payers.c.address, payers.c.account).label("payer_address"),
                payees.c.account.label("payee"),
                payees.c.participant.label("payee_bank"),
                func.coalesce(payees.c.address, payees.c.account).label("payee_address"),
            )
            .select_from(joined_tables)
            .where(
                *conditions,
                columns.kind.in_(_KINDS),
                or_(columns.payee.is_not(None), columns.kind == REDEEM),
                columns.status.not_in([int(status) for status in INTERIM_STATUSES]),
                columns.reason.not_in(_UNAUTHENTICATED_REASONS),
                known_row_condition(payments),
                *self._visibility_conditions(payers.c, payees.c),
            )
        )

    def _visibility_conditions(self, payers: Any, payees: Any) -> Iterable[ColumnElement[bool]]:
        """Return SQL conditions that restrict a query to payments involving the caller's bank or
        accounts.

        This is only a prefilter that avoids reading hidden rows. `_can_see_payment` makes the final
        check.
        """
        viewer = self._viewer
        if viewer.everything:
            return ()
        if viewer.bank is not None:
            return (or_(payers.participant == viewer.bank, payees.participant == viewer.bank),)
        accounts = sorted(viewer.accounts)
        return (or_(payers.account.in_(accounts), payees.account.in_(accounts)),)

    def _fetch_payments(self, statement: Select[*tuple[Any, ...]]) -> list[EthereumPayment]:
        """Return one payment per transaction, in ledger order, with its visible legs."""
        legs = self._build_legs(self._snapshot.connection.execute(statement).all())
        legs.sort(key=lambda leg: (leg.height, leg.index, leg.leg))
        groups = (group for _, group in groupby(legs, key=lambda leg: (leg.height, leg.index)))
        return [
            replace(first_leg, further_legs=tuple(other_legs)) if other_legs else first_leg
            for first_leg, *other_legs in groups
        ]

    def _build_legs(self, rows: Sequence[Row[*tuple[Any, ...]]]) -> list[EthereumPayment]:
        legs = []
        for row in rows:
            position = decode_position(row.position)
            if self._can_see_payment(row):
                legs.append(
                    EthereumPayment(
                        digest=self._digests.get_digest(self._snapshot.connection, position),
                        height=position.height,
                        index=position.index,
                        link=row.link,
                        time_ms=row.time_ms,
                        payer=row.payer_address,
                        payee=row.payee_address or ZERO_ADDRESS,
                        asset=row.code,
                        amount_minor=row.amount_minor,
                        settled=row.status == Status.SETTLED,
                        issued=row.kind == ISSUE,
                        leg=row.leg,
                        reason=row.reason,
                    )
                )
        return legs

    def _can_see_payment(self, row: Row[*tuple[Any, ...]]) -> bool:
        side = self._viewer.get_payment_relationship(
            row.payer, row.payer_bank, row.payee, row.payee_bank
        )
        settled = row.status == Status.SETTLED
        return (PaymentDetail.SETTLED if settled else PaymentDetail.UNSETTLED) in VISIBLE_DETAILS[
            side
        ]

    # Money

    def balance_minor(self, holder: Holder, asset: str, height: int) -> int:
        account = self._accounts.find(self._snapshot, holder.account)
        if account is None or not self._viewer.owns(holder.account, account.participant):
            raise Refused(RejectReason.FOREIGN_ACCOUNT)
        asset_number = self._accounts.get_asset_number(self._snapshot, asset)
        if height == self.height:
            latest_minor = read_latest_balance(self._snapshot, account.number, asset_number)
            if latest_minor is not None:
                return latest_minor
        require_known_state(self._snapshot, height)
        position = last_block_position(height)
        totals = fetch_running_totals(self._snapshot, account.number, asset_number, position)
        return totals.balance_minor

    def supply_minor(self, asset: str, height: int) -> int:
        if self._snapshot.gaps or is_following_feed(self._snapshot.connection):
            raise RpcError(
                REFUSED,
                "These books lack other banks' issuances, or those in a gap. Read the "
                f"current supply from the validators: `tallystick record show asset/{asset}`.",
            )
        payments = self._snapshot.tables.payments.c
        conditions = (
            payments.asset == self._accounts.get_asset_number(self._snapshot, asset),
            payments.position <= last_block_position(height),
            payments.status == int(Status.SETTLED),
        )
        # The literals must match the predicates of the partial indexes.
        is_issue = payments.kind == literal_column(str(ISSUE))
        is_removal = payments.kind.in_([literal_column(str(kind)) for kind in REMOVAL_KINDS])
        redeemed_minor = self._sum_amounts(is_removal, payments.kind == REDEEM, *conditions)
        return self._sum_amounts(is_issue, *conditions) - redeemed_minor

    def _sum_amounts(self, *conditions: ColumnElement[bool]) -> int:
        """Add up amounts in two halves, because units that are issued again can exceed 64 bits."""
        amount = self._snapshot.tables.payments.c.amount_minor
        halves = amount.bitwise_rshift(literal_column("32")), amount.bitwise_and(2**32 - 1)
        sums = select(func.sum(halves[0]), func.sum(halves[1])).where(*conditions)
        high, low = self._snapshot.connection.execute(sums).one()
        return (int(high or 0) << 32) + int(low or 0)

    def find_rejection_reason(
        self, payer: Holder | None, payee: Holder, asset: str, amount_minor: int
    ) -> RejectReason | None:
        if payer is None:
            return None
        if payer.account == payee.account:
            return RejectReason.SAME_ACCOUNT
        try:
            if self.balance_minor(payer, asset, self.height) < amount_minor:
                return RejectReason.INSUFFICIENT_FUNDS
        except Refused:
            return None  # the caller may not see this account's balance
        if self._viewer.is_customer:
            return None  # AML results are disclosed only to the customer's bank
        usages = [
            asset_usage
            for asset_usage in get_limit_usage(self._snapshot, self._viewer, payer.account)
            if asset_usage.asset.code == asset
        ]
        return _find_aml_rejection(usages[0], amount_minor) if usages else None


def _find_aml_rejection(asset_usage: Usage, amount_minor: int) -> RejectReason | None:
    """Return the reason for which an AML rule would reject this amount, or None if it would
    pass.
    """
    if amount_minor <= asset_usage.headroom_minor:
        return None
    if asset_usage.cap_minor is None or asset_usage.limit_minor is None:
        return RejectReason.MISSING_RULE
    over_cap = amount_minor > asset_usage.cap_minor
    return RejectReason.CAP_PER_PAYMENT if over_cap else RejectReason.ROLLING_TOTAL
