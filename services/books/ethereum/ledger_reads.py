"""Reads the ledger data for Ethereum JSON-RPC requests from one database snapshot, limited to what
the caller may see.

It implements the `Reads` interface. The tables store only the last 8 bytes of each digest, so full
digests come from the stored blocks. The usual visibility rules (`VISIBLE_DETAILS`) apply.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, Select, and_, false, func, literal_column, or_, select

from tallystick.network.ethereum.addresses import Holder, ambiguous_address_error
from tallystick.network.ethereum.errors import TOO_MUCH, RpcError
from tallystick.network.ethereum.json_objects import ZERO_ADDRESS
from tallystick.network.ethereum.ledger_port import LOGS_MAX, Block, EthereumPayment, LogQuery
from tallystick.network.proofs.receipt_batches import PAYMENT_PROOFS, proofs_of
from tallystick.network.proofs.receipts import INTERIM, Status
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
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.cursor import Place, first_position_in, last_position_in, place_at
from tallystick.services.books.ethereum.account_cache import AccountCache, balance_now
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.projection.decoded_transactions import ISSUE, REDEEM
from tallystick.services.books.queries import usage
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import REMOVAL_KINDS, id_end
from tallystick.services.books.unknown_entries import is_known
from tallystick.services.books.view_models import Usage
from tallystick.services.books.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer

LOOKED_MAX: Final = 100_000
"""Maximum number of payments scanned for one log query."""
_UNAUTHENTICATED_REASONS: Final = (
    RejectReason.WRONG_KEYS.number,
    RejectReason.UNKNOWN_ACCOUNT.number,
)
"""Rejections that anyone can cause, and that say nothing about the real payment with that
digest.
"""
_PAYER, _PAYEE = 0, 1
_KINDS: Final = [NUMBER_OF[kind] for kind in (Issue, Transfer, Payment, Seize, Instruction, Redeem)]


class LedgerReads:
    """Ledger reads for Ethereum JSON-RPC, valid for the lifetime of one snapshot."""

    def __init__(
        self,
        look: ReadSnapshot,
        viewer: Viewer,
        digests: DigestCache,
        holders: AccountCache | None = None,
    ) -> None:
        self._look = look
        self._viewer = viewer
        self._digests = digests
        self._holders = holders or AccountCache()

    @property
    def height(self) -> int:
        """The height of the latest block in the database snapshot.

        `Reads` documents this and the other methods.
        """
        return self._look.as_of.height

    # Accounts

    def holder_at(self, address: bytes) -> Holder | None:
        found = self._holders.find(self._look, address)
        return None if found is None else found.holder

    def spent_by(self, address: bytes) -> Sequence[Holder]:
        rows = self._look.connection.execute(self._spent([address]))
        return [Holder(row.account, row.address) for row in rows]

    # -- blocks and payments

    def block(self, which: int | bytes) -> Block | None:
        blocks = self._look.tables.blocks
        parents = blocks.alias()
        column = blocks.c.link if isinstance(which, bytes) else blocks.c.height
        found = self._look.connection.execute(
            select(blocks.c.height, blocks.c.link, parents.c.link, blocks.c.time_ms)
            .select_from(blocks.outerjoin(parents, parents.c.height == blocks.c.height - 1))
            .where(column == which)
        ).one_or_none()
        if found is None:
            return None
        height, link, parent, time_ms = found
        return Block(height, link, parent or bytes(32), time_ms)

    def payments_in(self, height: int) -> Sequence[EthereumPayment]:
        position = self._look.tables.payments.c.position
        within = position.between(first_position_in(height), last_position_in(height))
        return self._payments(self._rows(within))

    def payment(self, digest: bytes) -> EthereumPayment | None:
        same_end = self._look.tables.payments.c.digest_end == id_end(digest)
        found = self._payments(self._rows(same_end))
        return next((each for each in found if each.digest == digest), None)

    def opened(self, account: bytes) -> tuple[int, int] | None:
        accounts = self._look.tables.accounts.c
        position = self._look.connection.execute(
            select(accounts.opened).where(accounts.account == account)
        ).scalar()
        if not position:  # the account does not exist, or dates from genesis
            return None
        place = place_at(position)
        return place.height, place.index

    def proofs(self, places: Sequence[tuple[int, int]], heights: Sequence[int]) -> bytes:
        position = self._look.tables.payments.c.position
        wanted = position.in_([Place(*each).position for each in places])
        rows = self._look.connection.execute(self._rows(wanted).order_by(position)).all()
        receipts = ReceiptBuilder(self._look.connection)
        allowed = dict.fromkeys(row.position for row in rows if self._may_have_receipt(row))
        found = [receipts.at(place_at(each)) for each in allowed]
        blocks = [receipts.block(each) for each in heights if 0 < each <= self.height]
        return PAYMENT_PROOFS.encode(proofs_of(found, blocks))

    def _may_have_receipt(self, row: Row[Any]) -> bool:
        side = self._viewer.side(row.payer, row.payer_bank, row.payee, row.payee_bank)
        return self._may_see(row) and PaymentDetail.RECEIPT in VISIBLE_DETAILS[side]

    def transfers(self, wanted: LogQuery) -> Sequence[EthereumPayment]:
        payments = self._look.tables.payments.c
        within = payments.position.between(
            first_position_in(wanted.first), last_position_in(wanted.last)
        )
        found = self._rows(within, payments.status == int(Status.SETTLED))
        matching = self._matching(wanted)
        if matching is None or wanted.last < wanted.first:
            return ()
        payers, payees, codes = matching
        if payees is not None and ZERO_ADDRESS not in (wanted.payees or ()):
            found = found.where(self._stands_in(payees, _PAYEE, wanted))
        elif payers and ZERO_ADDRESS not in (wanted.payers or ()):
            found = found.where(self._stands_in(payers, _PAYER, wanted))
        elif self.reach(wanted.first, wanted.last) < wanted.last:
            raise RpcError(
                TOO_MUCH,
                f"The block range has more than {LOOKED_MAX:,} payments. Request fewer blocks, "
                "or filter by account.",
            )
        if payers is not None:
            issued = payments.kind == ISSUE if ZERO_ADDRESS in (wanted.payers or ()) else false()
            paid = and_(payments.kind != ISSUE, payments.payer.in_(payers))
            found = found.where(or_(issued, paid))
        if payees is not None:
            burns = payments.kind == REDEEM if ZERO_ADDRESS in (wanted.payees or ()) else false()
            found = found.where(or_(burns, payments.payee.in_(payees)))
        if codes is not None:
            found = found.where(payments.asset.in_(codes))
        # A caller cannot narrow a query below one block, so a block is never cut off.
        rows_max = LOGS_MAX + 1 if wanted.first < wanted.last else None
        found = found.order_by(payments.position).limit(rows_max)
        rows = self._look.connection.execute(found).all()
        if len(rows) == rows_max:
            raise RpcError(
                TOO_MUCH, f"The query matches more than {LOGS_MAX:,} logs. Request fewer blocks."
            )
        return sorted(self._read(rows), key=lambda leg: (leg.height, leg.log_index))

    def reach(self, first: int, last: int) -> int:
        position = self._look.tables.payments.c.position
        beyond = self._look.connection.execute(
            select(position)
            .where(position.between(first_position_in(first), last_position_in(last)))
            .order_by(position)
            .offset(LOOKED_MAX)
            .limit(1)
        ).scalar()
        return last if beyond is None else max(first, place_at(beyond).height - 1)

    def _matching(self, wanted: LogQuery) -> tuple[Any, Any, Any] | None:
        """Translate a filter's payers, payees and assets into their internal database numbers.
        Return None if no payment can match.

        The result has one item for each of the three. An item that is None matches any value.
        """
        table = self._look.tables.assets.c
        codes = wanted.assets
        assets = None
        if codes is not None:
            chosen = select(table.number).where(table.code.in_(sorted(codes)))
            assets = list(self._look.connection.scalars(chosen))
        payers, payees = self._numbers(wanted.payers), self._numbers(wanted.payees)
        nobody_paid = payers == [] and ZERO_ADDRESS not in (wanted.payers or ())
        nobody_received = payees == [] and ZERO_ADDRESS not in (wanted.payees or ())
        return None if nobody_paid or nobody_received or assets == [] else (payers, payees, assets)

    def _numbers(self, addresses: frozenset[bytes] | None) -> list[int] | None:
        """Resolve Ethereum addresses to internal account numbers.

        The rules are the same as in `resolve_address`. Raises `RpcError` if an address is
        ambiguous.
        """
        if addresses is None:
            return None
        accounts = self._look.tables.accounts.c
        wanted = sorted(addresses)
        rows = self._look.connection.execute(
            select(accounts.number, accounts.address, accounts.account).where(
                or_(accounts.address.in_(wanted), accounts.account.in_(wanted))
            )
        ).all()
        known = {each for row in rows for each in (row.address, row.account)}
        numbers = {row.number for row in rows}
        spent: dict[bytes, list[Row[Any]]] = {}
        for row in self._look.connection.execute(self._spent(addresses - known - {ZERO_ADDRESS})):
            spent.setdefault(row.spender, []).append(row)
        for address, found in spent.items():
            if len(found) > 1:
                raise ambiguous_address_error(
                    address, [Holder(row.account, row.address) for row in found]
                )
            numbers.add(found[0].number)
        return sorted(numbers)

    def _spent(self, addresses: Collection[bytes]) -> Select[Any]:
        """Build the query for the accounts from which the keys with these Ethereum addresses can
        spend without a second signature. The oldest account comes first.
        """
        accounts, keys = self._look.tables.accounts, self._look.tables.keys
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

    def _stands_in(self, accounts: list[int], side: int, wanted: LogQuery) -> ColumnElement[bool]:
        """Return an indexed SQL condition that matches payments with an entry in one of these
        accounts.
        """
        entries = self._look.tables.entries.c
        assets = select(self._look.tables.assets.c.number)
        position = self._look.tables.payments.c.position
        span = first_position_in(wanted.first), last_position_in(wanted.last)
        within = select(entries.position).where(entries.position.between(*span))
        own = within.where(
            entries.account.in_(accounts),
            entries.asset.in_(assets),
            entries.side.in_(range(side, 2 * bounds.LEGS_MAX, 2)),
        )
        if self._look.shard is None:
            return position.in_(own)
        # Another shard's account has no entries. It is the counterparty of one, or is issued to.
        issues = self._look.tables.payments.alias().c
        issued = select(issues.position).where(
            issues.kind == literal_column(str(ISSUE)),
            issues.asset.in_(assets),
            issues.position.between(*span),
        )
        return position.in_(own.union_all(within.where(entries.other.in_(accounts)), issued))

    def _rows(self, *which: ColumnElement[bool]) -> Select[Any]:
        """Build the query for the legs that have a final outcome and that the viewer may see."""
        tables = self._look.tables
        payments, assets, blocks = tables.payments, tables.assets, tables.blocks
        payers, payees = tables.accounts.alias("payers"), tables.accounts.alias("payees")
        columns = payments.c
        joined = (
            payments.join(payers, payers.c.number == columns.payer)
            .outerjoin(payees, payees.c.number == columns.payee)
            .join(assets, assets.c.number == columns.asset)
            .join(blocks, blocks.c.height == height_in(columns.position))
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
            .select_from(joined)
            .where(
                *which,
                columns.kind.in_(_KINDS),
                or_(columns.payee.is_not(None), columns.kind == REDEEM),
                columns.status.not_in([int(each) for each in INTERIM]),
                columns.reason.not_in(_UNAUTHENTICATED_REASONS),
                is_known(payments),
                *self._visible(payers.c, payees.c),
            )
        )

    def _visible(self, payers: Any, payees: Any) -> Iterable[ColumnElement[bool]]:
        """Return SQL conditions that restrict a query to payments involving the caller's bank or
        accounts.

        This is only a prefilter that avoids reading hidden rows. `_may_see` makes the final check.
        """
        viewer = self._viewer
        if viewer.everything:
            return ()
        if viewer.bank is not None:
            return (or_(payers.participant == viewer.bank, payees.participant == viewer.bank),)
        accounts = sorted(viewer.accounts)
        return (or_(payers.account.in_(accounts), payees.account.in_(accounts)),)

    def _payments(self, statement: Select[Any]) -> list[EthereumPayment]:
        """Return one payment per transaction, in ledger order, with its visible legs."""
        legs = self._read(self._look.connection.execute(statement).all())
        legs.sort(key=lambda leg: (leg.height, leg.index, leg.leg))
        groups = (group for _, group in groupby(legs, key=lambda leg: (leg.height, leg.index)))
        return [replace(one, further_legs=tuple(rest)) if rest else one for one, *rest in groups]

    def _read(self, rows: Sequence[Row[Any]]) -> list[EthereumPayment]:
        found = []
        for row in rows:
            place = place_at(row.position)
            if self._may_see(row):
                found.append(
                    EthereumPayment(
                        digest=self._digests.at(self._look.connection, place),
                        height=place.height,
                        index=place.index,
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
        return found

    def _may_see(self, row: Row[Any]) -> bool:
        side = self._viewer.side(row.payer, row.payer_bank, row.payee, row.payee_bank)
        settled = row.status == Status.SETTLED
        return (PaymentDetail.SETTLED if settled else PaymentDetail.UNSETTLED) in VISIBLE_DETAILS[
            side
        ]

    # Money

    def balance_minor(self, holder: Holder, asset: str, height: int) -> int:
        known = self._holders.find(self._look, holder.account)
        if known is None or not self._viewer.owns(holder.account, known.participant):
            raise Refused(RejectReason.FOREIGN_ACCOUNT)
        number = self._holders.asset(self._look, asset)
        now = balance_now(self._look, known.number, number) if height == self.height else None
        if now is not None:
            return now
        return running_totals_at(
            self._look, known.number, number, last_position_in(height)
        ).balance_minor

    def supply_minor(self, asset: str, height: int) -> int:
        payments = self._look.tables.payments.c
        settled = (
            payments.asset == self._holders.asset(self._look, asset),
            payments.position <= last_position_in(height),
            payments.status == int(Status.SETTLED),
        )
        # The literals must match the predicates of the partial indexes.
        issues = payments.kind == literal_column(str(ISSUE))
        removals = payments.kind.in_([literal_column(str(each)) for each in REMOVAL_KINDS])
        redeemed_minor = self._total(removals, payments.kind == REDEEM, *settled)
        return self._total(issues, *settled) - redeemed_minor

    def _total(self, *which: ColumnElement[bool]) -> int:
        """Add up amounts in two halves, because units that are issued again can exceed 64 bits."""
        amount = self._look.tables.payments.c.amount_minor
        halves = amount.bitwise_rshift(literal_column("32")), amount.bitwise_and(2**32 - 1)
        sums = select(func.sum(halves[0]), func.sum(halves[1])).where(*which)
        high, low = self._look.connection.execute(sums).one()
        return (int(high or 0) << 32) + int(low or 0)

    def fault(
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
        used = [
            each
            for each in usage(self._look, self._viewer, payer.account)
            if each.asset.code == asset
        ]
        return _aml_rejection(used[0], amount_minor) if used else None


def _aml_rejection(used: Usage, amount_minor: int) -> RejectReason | None:
    """Return the reason for which an AML rule would reject this amount, or None if it would
    pass.
    """
    if amount_minor <= used.headroom_minor:
        return None
    if used.cap_minor is None or used.limit_minor is None:
        return RejectReason.MISSING_RULE
    over_cap = amount_minor > used.cap_minor
    return RejectReason.CAP_PER_PAYMENT if over_cap else RejectReason.ROLLING_TOTAL
