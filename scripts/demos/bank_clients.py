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
from types import TracebackType
from typing import Self

import demos.day
from demos.expected_balances import Row
from localnet.bulk_client import NodeClient, keystore_signer, limits
from localnet.network import BOOKS, LocalNetwork, ScriptError
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.approvals import signed_by
from tallystick.wallet.core.outcomes import FinalOutcome, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed, seal
from tallystick.wallet.keys.signers import LocalSigner

TURN_S = 0.02
"""Payments that become due within this interval are submitted as one batch per bank."""
CHUNK = 200

Tick = Callable[[int], None]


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
        self.done = 0
        self.seconds = 0.0
        self._top = 0

    def record(self, outcome: FinalOutcome, began_s: float) -> None:
        now = time.monotonic()
        self.done += 1
        self.latencies_s.append(now - began_s)
        if outcome.reference.body_id in self.outcomes:
            self.repeated += 1
        self.outcomes[outcome.reference.body_id] = outcome
        if outcome.receipt is not None and outcome.receipt.outcome.height > self._top:
            self._top = outcome.receipt.outcome.height
            self.heights.append((now, self._top))

    def settled(self) -> int:
        return sum(isinstance(outcome, Settled) for outcome in self.outcomes.values())

    def rejected(self) -> dict[str, int]:
        """Return the number of rejected payments for each reason code, sorted by code."""
        found = Counter(
            outcome.reason.code
            for outcome in self.outcomes.values()
            if isinstance(outcome, Rejected)
        )
        return dict(sorted(found.items()))

    def percentile_ms(self, percent: int) -> float:
        ordered = sorted(self.latencies_s)
        return 1000 * ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]

    def longest_pause_ms(self, after_s: float) -> float:
        """Return the longest interval without a new block in the five seconds after `after_s`."""
        times = [when for when, _ in self.heights]
        pauses = [
            1000 * (late - max(early, after_s))
            for early, late in itertools.pairwise(times)
            if after_s <= late and early <= after_s + 5.0
        ]
        return max(pauses, default=0.0)

    def samples(self) -> dict[str, bytes]:
        """Return the serialized receipts of one settled and one rejected payment."""
        found: dict[str, bytes] = {}
        for outcome in self.outcomes.values():
            kind = "settled" if isinstance(outcome, Settled) else "rejected"
            if kind not in found and outcome.receipt is not None:
                found[kind] = receipt_to_bytes(outcome.receipt)
        return found


class BankWallets:
    """The wallets of all banks and the keys of their customers."""

    def __init__(self, network: LocalNetwork) -> None:
        self.network = network
        self.banks = network.members
        self.day = DayResults()
        self.issued: list[FinalOutcome] = []
        self._signers: dict[str, LocalSigner] = {}
        self._accounts: dict[str, AccountId] = {}
        self._signed: dict[tuple[str, ...], Signed] = {}
        self._wallets = {
            name: Wallet(network.folder, keystore_signer(network, name), token=network.token(name))
            for name in [*self.banks, demos.day.CENTRAL_BANK]
        }
        for at, bank in enumerate(self.banks):
            self._wallets[bank].endpoints.prefer(at)  # each bank tries its own node first
        found = {limits(network, asset) for asset in demos.day.ASSETS}
        self._tier = next(iter(found))[0]
        self.limits = (demos.day.CAP_MINOR, demos.day.ROLLING_MINOR)
        if found != {(self._tier, *self.limits)}:
            raise ScriptError(
                f"the limits in the genesis file differ from those that {demos.day.__name__} "
                f"assumes: {sorted(found)}"
            )

    async def open_accounts(self, names: Sequence[str], tick: Tick) -> None:
        """Generate a key for each customer and open an account at the customer's bank."""

        async def of_bank(bank: str) -> None:
            wallet = self._wallets[bank]
            mine = [name for name in names if name.startswith(f"{bank}/")]
            self._signers |= {name: LocalSigner.generate() for name in mine}
            openings = [
                wallet.sign(
                    tx_builder.open_account(
                        wallet.terms,
                        account=wallet.account,
                        keys=[self._signers[name].key],
                        threshold=1,
                        tier=self._tier,
                        seed=hashlib.sha256(self._signers[name].key).digest()[:16],
                        id=named(name),
                        now_ms=unix_ms(),
                    )
                )
                for name in mine
            ]
            for name, outcome in zip(
                mine, await submit_and_wait(wallet, openings, tick), strict=True
            ):
                if not isinstance(outcome, Settled) or outcome.opened is None:
                    raise ScriptError(f"could not open an account for {name}: {outcome}")
                self._accounts[name] = outcome.opened

        await asyncio.gather(*(of_bank(bank) for bank in self.banks))

    async def issue(self, rows: Sequence[Row], tick: Tick) -> None:
        wallet = self._wallets[demos.day.CENTRAL_BANK]
        signed = [
            wallet.sign(
                tx_builder.issue(
                    wallet.terms,
                    account=wallet.account,
                    creditor=self._accounts[row.receiver],
                    amount=amount(row),
                    asset=row.asset,
                    id=named(row.id),
                    now_ms=unix_ms(),
                )
            )
            for row in rows
        ]
        self.issued = await submit_and_wait(wallet, signed, tick)
        if not all(isinstance(outcome, Settled) for outcome in self.issued):
            raise ScriptError("the central bank could not issue the money")

    async def play(self, rows: Sequence[Row], rate: int, tick: Tick) -> None:
        """Submit the rows in order at `rate` payments per second, and wait until each has a
        verified receipt.
        """
        began = time.monotonic()
        at = 0
        async with asyncio.TaskGroup() as group:
            while at < len(rows):
                due = min(len(rows), int((time.monotonic() - began) * rate) + 1)
                by_bank: dict[str, list[Signed]] = {}
                for row in rows[at:due]:
                    by_bank.setdefault(row.payer.split("/")[0], []).append(self._payment(row))
                for bank, signed in by_bank.items():
                    group.create_task(self._send(bank, signed, tick))
                at = max(at, due)
                await asyncio.sleep(TURN_S)
        self.day.seconds = time.monotonic() - began

    async def _send(self, bank: str, signed: list[Signed], tick: Tick) -> None:
        began = time.monotonic()
        for outcome in await submit_and_wait(self._wallets[bank], signed, tick):
            self.day.record(outcome, began)

    def _payment(self, row: Row) -> Signed:
        """Return the signed payment for a row. A duplicate row returns identical bytes."""
        if row.message not in self._signed:
            wallet = self._wallets[row.payer.split("/")[0]]
            transfer = tx_builder.transfer(
                wallet.terms,
                account=self._accounts[row.payer],
                creditor=self._accounts[row.receiver],
                amount=amount(row),
                asset=row.asset,
                id=named(row.id),
                now_ms=unix_ms(),
                payload_root=hashlib.sha256(row.remark.encode()).digest(),
            )
            self._signed[row.message] = self._sealed(wallet, transfer, self._signers[row.payer])
        return self._signed[row.message]

    @staticmethod
    def _sealed(wallet: Wallet, transaction: Transaction, signer: LocalSigner) -> Signed:
        digest = wallet.digester.digest(transaction)
        return seal(signed_by(transaction, digest, signer), wallet.digester)

    async def balances(self, node: str) -> dict[tuple[str, str], int]:
        """Return the non-zero balances in `node`'s certified state, in minor units by (customer,
        asset).
        """
        found: dict[tuple[str, str], int] = {}
        async with NodeClient.to(self.network, node, "regulator") as reader:
            for name, account in self._accounts.items():
                answer = await reader.get(f"/v1/accounts/{account.hex()}")
                for entry in answer["balances"]:
                    if entry["amount_minor"]:
                        found[name, entry["asset"]] = entry["amount_minor"]
        return found

    async def balances_in_books(self) -> dict[tuple[str, str], int]:
        """Return the non-zero balances that the books service has computed, after it has indexed
        the last payment.
        """
        height = max(wallet.checker.height for wallet in self._wallets.values())
        found: dict[tuple[str, str], int] = {}
        async with NodeClient.to(self.network, BOOKS, "regulator") as reader:
            for name, account in self._accounts.items():
                path = f"/v1/accounts/{account.hex()}/balances?min_height={height}"
                for entry in (await reader.get(path))["balances"]:
                    if int(entry["balance_minor"]):
                        found[name, entry["asset"]] = int(entry["balance_minor"])
        return found

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await asyncio.gather(*(wallet.close() for wallet in self._wallets.values()))


async def submit_and_wait(
    wallet: Wallet, signed: Sequence[Signed], tick: Tick
) -> list[FinalOutcome]:
    """Submit transactions and return their verified final outcomes in order. Raise the first error
    that prevents an outcome.
    """
    results: list[FinalOutcome] = []
    for start in range(0, len(signed), CHUNK):
        for outcome in await wallet.submit_many(signed[start : start + CHUNK]):
            if isinstance(outcome, Exception):
                raise outcome
            results.append(outcome)
            tick(1)
    return results


def amount(row: Row) -> str:
    return f"{row.amount_minor // 100}.{row.amount_minor % 100:02}"


def named(text: str) -> PaymentId:
    """Derive a 32-byte idempotency key from a name in the CSV file."""
    return PaymentId(hashlib.sha256(b"tallystick demo: " + text.encode()).digest())
