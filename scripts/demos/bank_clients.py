"""Submits the demo's payments, using one SDK wallet per bank and one key per customer, and records
every verified outcome.

Each CSV row becomes a signed payment, and a duplicate row produces identical bytes. The latencies
in the summary are measured from submission to the verified receipt.
"""

import asyncio
import hashlib
import itertools
import time
from collections import Counter
from collections.abc import Callable, Sequence

import demos.day
from demos.expected_balances import Row
from demos.network import require_settled
from localnet.bulk_client import NodeClient, find_highest_tier_limits, load_root_wallet
from localnet.errors import ScriptError
from localnet.hub_messages import format_amount
from localnet.network import BOOKS, LocalNetwork
from tallystick.common.clock import unix_ms
from tallystick.common.errors import require_present
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.approvals import sign_transaction
from tallystick.wallet.core.outcomes import FinalOutcome, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.keys.signers import LocalSigner

BATCH_INTERVAL_S = 0.02
"""Payments that become due within this interval are submitted as one batch per bank."""

CALLS_MAX = 16
"""Concurrent calls during the set-up. Each needs a connection, and so a TLS handshake."""

ProgressCallback = Callable[[int], None]


class DayResults:
    """The outcomes and latencies of the day's payments. Times are in seconds on the monotonic
    clock.
    """

    def __init__(self) -> None:
        self.outcomes: dict[bytes, FinalOutcome] = {}
        """Verified outcomes, by body id."""
        self.latencies_s: list[float] = []
        self.heights: list[tuple[float, int]] = []
        self.repeated = 0
        self.completed_count = 0
        self.seconds = 0.0
        self._highest_height = 0

    def record(self, outcome: FinalOutcome, start_s: float) -> None:
        now = time.monotonic()
        self.completed_count += 1
        self.latencies_s.append(now - start_s)
        if outcome.reference.body_id in self.outcomes:
            self.repeated += 1
        self.outcomes[outcome.reference.body_id] = outcome
        if outcome.receipt is not None and outcome.receipt.outcome.height > self._highest_height:
            self._highest_height = outcome.receipt.outcome.height
            self.heights.append((now, self._highest_height))

    def count_settled(self) -> int:
        return sum(isinstance(outcome, Settled) for outcome in self.outcomes.values())

    def count_rejections(self) -> dict[str, int]:
        """Return the number of rejected payments for each reason code, sorted by code."""
        counts = Counter(
            outcome.reason.code
            for outcome in self.outcomes.values()
            if isinstance(outcome, Rejected)
        )
        return dict(sorted(counts.items()))

    def percentile_ms(self, percent: int) -> float:
        latencies = sorted(self.latencies_s)
        return 1000 * latencies[min(len(latencies) - 1, len(latencies) * percent // 100)]

    def longest_pause_ms(self, after_s: float) -> float:
        """Return the longest interval without a new block in the five seconds after `after_s`."""
        times = [time_s for time_s, _ in self.heights]
        pauses = [
            1000 * (end_s - max(start_s, after_s))
            for start_s, end_s in itertools.pairwise(times)
            if after_s <= end_s and start_s <= after_s + 5.0
        ]
        return max(pauses, default=0.0)

    def sample_receipts(self) -> dict[str, bytes]:
        """Return the serialized receipts of one settled and one rejected payment."""
        receipts: dict[str, bytes] = {}
        for outcome in self.outcomes.values():
            kind = "settled" if isinstance(outcome, Settled) else "rejected"
            if kind not in receipts and outcome.receipt is not None:
                receipts[kind] = receipt_to_bytes(outcome.receipt)
        return receipts


class BankWallets:
    """The wallets of all banks and the keys of their customers."""

    def __init__(self, network: LocalNetwork) -> None:
        self.network = network
        self.banks = network.members
        self.day = DayResults()
        self._signers: dict[str, LocalSigner] = {}
        self._accounts: dict[str, AccountId] = {}
        self._signed: dict[tuple[str, ...], Signed] = {}
        self._call_slots = asyncio.Semaphore(CALLS_MAX)
        names = *self.banks, demos.day.CENTRAL_BANK
        self._wallets = {name: load_root_wallet(network, name) for name in names}
        for index, bank in enumerate(self.banks):
            self._wallets[bank].endpoints.prefer(index)  # each bank tries its own node first
        asset_limits = {find_highest_tier_limits(network, asset) for asset in demos.day.ASSETS}
        self._tier = next(iter(asset_limits))[0]
        self.limits = (demos.day.CAP_MINOR, demos.day.ROLLING_MINOR)
        if asset_limits != {(self._tier, *self.limits)}:
            raise ScriptError(
                f"the limits in the genesis file differ from those that {demos.day.__name__} "
                f"assumes: {sorted(asset_limits)}"
            )

    async def open_accounts(self, names: Sequence[str], on_progress: ProgressCallback) -> None:
        """Generate a key for each customer and open an account at the customer's bank."""

        async def open_account(name: str) -> None:
            self._signers[name] = LocalSigner.generate()
            wallet = self._wallets[name.split("/", maxsplit=1)[0]]
            async with self._call_slots:
                outcome = await wallet.open_account([self._signers[name].key], tier=self._tier)
            self._accounts[name] = require_present(require_settled(outcome).opened, "no account")
            on_progress(1)

        await asyncio.gather(*map(open_account, names))

    async def issue(self, rows: Sequence[Row], on_progress: ProgressCallback) -> None:
        async def issue_row(row: Row) -> None:
            wallet, amount = self._wallets[demos.day.CENTRAL_BANK], format_amount(row.amount_minor)
            async with self._call_slots:
                require_settled(await wallet.issue(self._accounts[row.receiver], amount, row.asset))
            on_progress(1)

        await asyncio.gather(*map(issue_row, rows))

    async def submit_payments(
        self, rows: Sequence[Row], rate: int, on_progress: ProgressCallback
    ) -> None:
        """Submit the rows in order at `rate` payments per second, and wait until each has a
        verified receipt.
        """
        start_s = time.monotonic()
        next_index = 0
        async with asyncio.TaskGroup() as group:
            while next_index < len(rows):
                due_count = min(len(rows), int((time.monotonic() - start_s) * rate) + 1)
                by_bank: dict[str, list[Signed]] = {}
                for row in rows[next_index:due_count]:
                    by_bank.setdefault(row.payer.split("/")[0], []).append(self._sign_payment(row))
                for bank, transactions in by_bank.items():
                    group.create_task(self._submit_batch(bank, transactions, on_progress))
                next_index = max(next_index, due_count)
                await asyncio.sleep(BATCH_INTERVAL_S)
        self.day.seconds = time.monotonic() - start_s

    async def _submit_batch(
        self, bank: str, transactions: list[Signed], on_progress: ProgressCallback
    ) -> None:
        start_s = time.monotonic()
        for outcome in await self._wallets[bank].submit_many(transactions):
            if isinstance(outcome, Exception):
                raise outcome
            self.day.record(outcome, start_s)
            on_progress(1)

    def _sign_payment(self, row: Row) -> Signed:
        """Return the signed payment for a row. A duplicate row returns identical bytes."""
        if row.message not in self._signed:
            wallet = self._wallets[row.payer.split("/")[0]]
            transfer = tx_builder.transfer(
                wallet.terms,
                account=self._accounts[row.payer],
                creditor=self._accounts[row.receiver],
                amount=format_amount(row.amount_minor),
                asset=row.asset,
                id=derive_payment_id(row.id),
                now_ms=unix_ms(),
                payload_root=hashlib.sha256(row.remark.encode()).digest(),
            )
            digest = wallet.digester.digest(transfer)
            signed = sign_transaction(transfer, digest, self._signers[row.payer])
            self._signed[row.message] = encode_signed(signed, wallet.digester)
        return self._signed[row.message]

    async def fetch_balances(self, server: str) -> dict[tuple[str, str], int]:
        """Return the non-zero balances by (customer, asset), according to a node's certified state
        or to the books service once it has indexed the last payment.
        """
        height = max(wallet.checker.height for wallet in self._wallets.values())
        path, key = ("", "amount_minor")
        if server == BOOKS:
            path, key = f"/balances?min_height={height}", "balance_minor"
        balances: dict[tuple[str, str], int] = {}
        async with NodeClient.for_node(self.network, server, "regulator") as client:
            for name, account in self._accounts.items():
                for entry in (await client.get(f"/v1/accounts/{account.hex()}{path}"))["balances"]:
                    if int(entry[key]):
                        balances[name, entry["asset"]] = int(entry[key])
        return balances

    async def aclose(self) -> None:
        await asyncio.gather(*(wallet.close() for wallet in self._wallets.values()))


def derive_payment_id(text: str) -> PaymentId:
    """Derive a 32-byte idempotency key from a name in the CSV file."""
    return PaymentId(hashlib.sha256(b"tallystick demo: " + text.encode()).digest())
