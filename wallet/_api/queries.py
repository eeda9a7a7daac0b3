"""Read-only `Wallet` methods: balances, state records, history, statements, incoming payments and
node status.

Balances and records are proven. History comes from the books service, and each incoming payment is
verified against its receipt.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from tallystick.network.proofs.state_records import ProvenRecord, parse_record_name
from tallystick.network.proofs.statement_file import ProvenStatement
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet._api.bank_queries import BankQueriesMixin
from tallystick.wallet.argument_checks import convert_refusals, parse_account_id
from tallystick.wallet.core.upgrade_readiness import Readiness, ReadyAnswer, verify_readiness
from tallystick.wallet.errors import Denied, NotSent, Unreachable
from tallystick.wallet.history.client import When, format_time_param
from tallystick.wallet.history.entries import Entry, Statement
from tallystick.wallet.history.incoming import Incoming
from tallystick.wallet.history.pending_events import PendingEvent
from tallystick.wallet.reads.node_reader import Balance, NodeStatus
from tallystick.wallet.reads.outdated_clients import OutdatedClients, read_outdated_clients
from tallystick.wallet.reads.protocol_level import (
    NetworkLevel,
    build_network_level,
    collect_readiness,
)
from tallystick.wallet.reads.reserved_funds import add_reserved_funds
from tallystick.wallet.transport.responses import StatusAnswer, read_json

BANKS_LISTED_MAX = 8
"""Maximum number of bank names to list in an error message."""


class QueriesMixin(BankQueriesMixin):
    """The read-only methods of `Wallet`."""

    def _find_account(self, account: AccountId | str | None) -> AccountId | None:
        if account is not None:
            return parse_account_id(account)
        bank = None if self.signer is None else self.banks.find_by_key(self.signer.key)
        return None if bank is None else self.terms.root_account(bank.id)

    async def balance(
        self, account: AccountId | str | None = None, *, confirmed: bool = False
    ) -> Balance:
        """Return an account's proven balances.

        The balances are current as of `Balance.time_ms`. The balances reflect this wallet's own
        payments, provided that at least one responding node has already processed them.

        Args:
            account: The account to query. Defaults to the wallet's account.
            confirmed: Have the node check with a quorum that it is up to date, so that the result
                includes everything that was final when the call started. Under PBFT, the quorum
                check is reliable with up to f faulty validators, the number that the network
                tolerates. However, the wallet cannot verify that the queried node really checked
                with a quorum.

        Returns:
            The available balances and the reserved funds, with the account's keys and tier.

        Raises:
            NotSent: `account` is malformed.
            NotFound: No node has a record of the account.
            NotAccepted: `confirmed` is set and no node can reach a quorum of validators (reason
                `NOT_CONFIRMED`).
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        balance = await self.reader.balance(account_id, confirmed, self.terms)
        return await add_reserved_funds(self.reader, self.terms, balance)

    async def state_record(self, name: str) -> ProvenRecord:
        """Return one record of the ledger state, with its verified proof.

        On a confidential network, the proof consists of signatures from a quorum of validators.

        Args:
            name: The record's name, such as `account/` followed by 40 hex digits, `asset/USD`,
                `rules` or `members`.

        Returns:
            The record. The record's `value` is None if the proof shows that the record does not
            exist.

        Raises:
            NotSent: `name` is not a valid record name.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        return await self._read_named_record(name, for_file=True)

    async def _fetch_record(self, name: str) -> ProvenRecord:
        """Like `state_record`, for a record that stays in the wallet. It needs fewer signatures."""
        return await self._read_named_record(name, for_file=False)

    async def _read_named_record(self, name: str, *, for_file: bool) -> ProvenRecord:
        self._check_open()
        with convert_refusals():
            parse_record_name(name)
        return await self.reader.record(name, for_file=for_file)

    async def history(
        self,
        account: AccountId | str | None = None,
        *,
        limit: int = 50,
        newest_first: bool = True,
        before: str | None = None,
        after: str | None = None,
        asset: str | None = None,
        counterparty: AccountId | str | None = None,
        since: When | None = None,
        until: When | None = None,
        status: str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002
        receipts: bool = False,
    ) -> list[Entry]:
        """Return an account's incoming and outgoing payments from the books service, each with the
        resulting balance.

        The result includes all payments that this wallet has made. Entries are verified only if you
        pass `receipts=True`. Pass `receipts=True` whenever you act on the result, for example by
        shipping goods or repeating a payment.

        Args:
            account: The account to query. Defaults to the wallet's account.
            limit: The maximum number of entries. The result can have more than `limit` entries in
                order to include all legs of the last payment.
            newest_first: Whether to sort from newest to oldest.
            before: A paging cursor: return only entries before this `Entry.cursor`.
            after: A paging cursor: return only entries after this `Entry.cursor`.
            asset: Return only entries in this asset.
            counterparty: Return only payments to or from this account or named bank.
            since: The start of the period, as a date such as "2026-12-24" or a time. A date without
                a time is interpreted in the network's time zone.
            until: The end of the period, as a date or a time.
            status: Return only entries with this status, such as "settled", "rejected" or
                "expired".
            id: Return only payments with this idempotency key, UETR, end-to-end id or reference.
            receipts: Whether to verify each entry against its receipt.

        Returns:
            The matching entries.

        Raises:
            NotSent: `account` or `counterparty` is malformed.
            NotAccepted: A filter is invalid, or the books service lags behind the ledger
                (NOT_READY).
            Untrusted: An entry is repeated, is out of order or does not match its receipt.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        counterparty_id = None
        if counterparty is not None:
            counterparty_id = await self._resolve_counterparty(counterparty)
        filters = {
            "before": before,
            "after": after,
            "asset": asset,
            "other": counterparty_id,
            "since": format_time_param(since),
            "until": format_time_param(until),
            "status": status,
            "id": id.hex() if isinstance(id, bytes) else id,
        }
        account_id = self.account if account is None else parse_account_id(account)
        return await self.books.history(account_id, limit, newest_first, filters, receipts)

    async def statement(
        self, period: str, account: AccountId | str | None = None, *, asset: str | None = None
    ) -> Statement:
        """Return an account statement for a day, month or year. For very long statements, use
        `save_statement`.

        Args:
            period: The period, such as "2026-12-24", "2026-12" or "2026".
            account: The account to query. Defaults to the wallet's account.
            asset: Include only this asset.

        Returns:
            The totals and entries as reported by the books service, without proofs.

        Raises:
            NotAccepted: The books service refused the request, for example because `period` is
                invalid.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        return await self.books.statement(account_id, {"period": period, "asset": asset})

    async def save_statement(
        self,
        file: Path | str,
        period: str,
        account: AccountId | str | None = None,
        *,
        asset: str | None = None,
    ) -> int:
        """Download an account statement of any length to a file. An interrupted download leaves no
        partial file.

        Args:
            file: The path to write. The file extension selects the format: `.csv`, `.xlsx`, `.json`
                or `.jsonl`.
            period: The period, such as "2026-12-24", "2026-12" or "2026".
            account: The account to query. Defaults to the wallet's account.
            asset: Include only this asset.

        Returns:
            The number of bytes written.

        Raises:
            BadFile: The extension is not supported, or `network.json` lists no books service.
            NotAccepted: The books service refused the request, for example because `period` is
                invalid.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond, or the download was interrupted.
            OSError: The file cannot be written.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        return await self.books.save(account_id, {"period": period, "asset": asset}, Path(file))

    async def proven_statement(
        self, period: str, account: AccountId | str | None = None
    ) -> ProvenStatement:
        """Return an account statement that anyone can verify offline, and in which any omission is
        detectable.

        Args:
            period: The period, such as "2026-12-24", "2026-12" or "2026".
            account: The account to query. Defaults to the wallet's account.

        Returns:
            The verified statement. The statement starts and ends at blocks for which the books
            service has saved a proof of the account's state, so it may cover more than the
            requested period.

        Raises:
            NotFound: The books service has no account proofs for the period. See
                `enable_statement_proofs`.
            Untrusted: The statement failed verification or does not cover the period.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        return await self.books.proven(account_id, {"period": period})

    async def enable_statement_proofs(
        self, account: AccountId | str | None = None, period: str | None = None
    ) -> None:
        """Ask the books service to save a proof of the account's state twice a day from now on.

        `proven_statement` needs the saved proofs to verify the opening and closing balances.

        Args:
            account: The account. Defaults to the wallet's account.
            period: A past period, such as "2026-11", for which to generate proofs as well. Until
                the proofs for `period` are ready, `proven_statement` raises `NotFound`.

        Raises:
            NotFound: Proofs for `period` cannot be generated.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        await self.books.enable_statement_proofs(account_id, period)

    def incoming(
        self,
        account: AccountId | str | None = None,
        *,
        after: str | None = None,
        asset: str | None = None,
        receipts: bool = True,
        include_unknown: bool = False,
    ) -> Incoming:
        """Stream the payments into an account as they become final, each with its verified receipt.

            async for payment in wallet.incoming():
                print(payment.amount, payment.asset, payment.id)

        With `async with wallet.incoming() as payments`, the stream starts on entering the `with`
        statement, so it includes payments that arrive before you begin to iterate. The stream
        reconnects automatically. The stream raises `Unreachable` if the books service is down for
        `Timeouts.unreachable_s`, and resumes from the same position if you iterate again.

        To process each payment exactly once, save its ledger position (`place`) in the same
        database transaction that processes the payment. If you start with `after=None`, store the
        stream's starting position (`payments.place`) immediately. Without a stored starting
        position, an application that restarts before the first payment would resume from a later
        point in the ledger. Reserved funds that return to the account when a hold ends are not
        reported as an incoming payment. The stream logs a warning for each entry that this SDK
        release cannot verify, and continues.

        Funds that you receive from a capture, a split payment or a deal appear as ordinary
        payments. If you receive several assets in one payment, each asset has its own ledger
        position (`place`). An authorization is not reported until it is captured; see
        `pending_events`.

        Args:
            account: The account to query. Defaults to the wallet's account.
            after: The ledger position (`place`) of the last payment that you processed, "0" for all
                payments, or None to start now.
            asset: Yield only payments in this asset.
            receipts: Whether to verify each payment against its receipt.
            include_unknown: Whether to also yield entries that this SDK release cannot verify, such
                as a payment type from a newer release. Unverifiable entries have the status
                "unknown", an amount of 0 and no receipt, and `received` is False. Never pass an
                unverifiable entry's `place` as `after`.

        Returns:
            An asynchronous iterator and context manager. The errors below are raised when you use
            the returned stream, not by this call.

        Raises:
            Untrusted: A payment does not match its receipt.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        account_id = self.account if account is None else parse_account_id(account)
        return self.books.incoming(account_id, after, asset, receipts, include_unknown)

    def pending_events(
        self, account: AccountId | str | None = None, *, after: str | None = None
    ) -> AsyncGenerator[PendingEvent]:
        """Stream an event whenever an authorization or deal that involves an account starts or
        ends.

        Each event is verified against its receipt.

            async for event in wallet.pending_events(after="0"):
                print(event.type, event.outcome.legs)

        Any account can authorize a payment or propose a deal to you. Before you act on an event,
        check the terms with `authorizations(request)` or `deal_status`. The stream reconnects
        automatically. After an error, call this method again with the last event's `cursor`.

        Args:
            account: The account to query. Defaults to the wallet's account.
            after: The `cursor` of the last event that you processed, "0" for all events, or None to
                start when iteration begins.

        Returns:
            An infinite iterator over the events, in ledger order. It raises the errors below.

        Raises:
            Untrusted: An event does not have a valid receipt.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Unreachable: The books service did not respond.
        """
        self._check_open()
        party = self.account if account is None else parse_account_id(account)
        return self.books.stream_pending_events(party, after)

    async def status(self) -> list[NodeStatus]:
        """Query every node for its status.

        Returns:
            One unverified status per node, in the order of `network.json`, with observers last. If
            a query fails, its `NodeStatus.error` is set.
        """
        self._check_open()
        return await self.reader.status()

    async def _resolve_counterparty(self, counterparty: AccountId | str) -> str:
        """Convert a bank name or an account id to the value of the `counterparty` history filter:
        the bank's numeric id, or the account id in hex.
        """
        name = str(counterparty).strip()
        bank = self.banks.find(name)
        if bank is None:
            with suppress(NotSent):
                return parse_account_id(counterparty).hex()
            with suppress(Denied, Unreachable):
                bank = await self.find_bank(name)
        if bank is None:
            names = ", ".join([bank.name for bank in self.banks][:BANKS_LISTED_MAX])
            detail = (
                f"{counterparty!r} is neither an account id (40 hex digits) nor a bank name such "
                f"as {names}"
            )
            raise NotSent(RejectReason.BAD_FIELD, detail)
        return str(bank.id)

    async def level(self) -> NetworkLevel:
        """Return the network's protocol level and the highest level that each node supports.

        Returns:
            The network's level and each node's highest supported level. Compare the nodes'
            supported levels to see which validators need a software update before the next protocol
            upgrade.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        network = build_network_level(await self.status(), await self._fetch_current_validators())
        if any(node.error is None for node in network.nodes):
            return network
        # A load balancer may still respond, although the nodes behind it cannot be reached.
        status = await self.reader.first(
            "/v1/status", lambda _, response: read_json(response, StatusAnswer)
        )
        return replace(network, level=status.level)

    async def list_outdated_clients(self, level: int) -> OutdatedClients:
        """List recent clients of the nodes and books service that may not support a protocol level.

        If the access token belongs to a bank, the list contains only that bank's clients. The
        governor sees all clients.

        Args:
            level: The protocol level to upgrade to.

        Returns:
            The clients that reported an older protocol level, or none, in the last seven days. If a
            server fails or refuses the request, the call lists that server in
            `OutdatedClients.gaps` instead of raising an error.

        Raises:
            Closed: The wallet is closed.
        """
        self._check_open()
        return await read_outdated_clients(self.endpoints, self.reader, self.network, level)

    async def collect_readiness(self, level: int, given: Sequence[ReadyAnswer] = ()) -> Readiness:
        """Collect a signed statement from each validator that its software supports a protocol
        level.

        A protocol upgrade requires the validators' readiness signatures.

        The wallet's token must have the scope `operate` or belong to the network's governor;
        otherwise nodes refuse to sign. A validator's readiness signature is valid for at most one
        hour.

        Args:
            level: The protocol level to upgrade to.
            given: Validators' readiness signatures that you have already collected in another way.

        Returns:
            The valid signatures, and the reason for each missing signature. Pass the result to
            `raise_level`.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        responses, failure_reasons = await collect_readiness(self.endpoints, level)
        members = await self._fetch_current_validators()
        terms = self.terms
        return verify_readiness(
            level,
            (*given, *responses),
            members,
            terms.chain,
            terms.lane,
            self.now_ms(),
            failure_reasons,
        )

    async def _fetch_current_validators(self) -> MemberSet:
        """Return the certified validator set of the current epoch."""
        await self.reader.record("members")
        return self.reader.members
