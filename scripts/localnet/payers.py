"""Payment clients for the end-to-end tests and `./scripts/accidents`. Each bank has two accounts,
and every payment reported as accepted is recorded.

Only what the clients saw counts. `accepted` holds the payments that must never be lost, and
`settled_at` records when the first receipt for each new height arrived.
"""

import asyncio
import secrets
import time
from dataclasses import dataclass, field

from localnet.bulk_client import (
    NodeClient,
    TransactionFactory,
    decode_outcomes,
    find_highest_tier_limits,
    load_root_signer,
    submit_until_final,
)
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.waiting import wait_until_async
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.keys.signers import LocalSigner

ACCEPTED, FINAL = 2, 3
BATCH = 10


@dataclass
class PaymentClients:
    network: LocalNetwork
    accepted: dict[bytes, bytes] = field(default_factory=dict)
    """The encoded accepted payments, by body id."""
    settled_at: list[tuple[float, int]] = field(default_factory=list)
    """(monotonic time in seconds, height), recorded whenever a payment becomes final at a new
    highest block.
    """
    submitted: int = 0
    pause_s: float = 0.5
    """The pause between one bank's batches. A much shorter one keeps two cores busy."""
    probe_pause_s: float = 0.5
    """The pause between one bank's single payments, which is the resolution of `settled_at`."""

    def __post_init__(self) -> None:
        self.factory = TransactionFactory.of(self.network)
        self.banks = self.network.members
        self.signers = {bank: LocalSigner.generate() for bank in self.banks}
        self.accounts: dict[str, list[AccountId]] = {}

    async def open(self) -> None:
        """Open two accounts for each bank and fund the first."""
        issuer = load_root_signer(self.network, "central-bank")
        tier, _, _ = find_highest_tier_limits(self.network, "USD")
        async with NodeClient.for_node(
            self.network, self.banks[0], "central-bank"
        ) as issuer_client:
            for bank in self.banks:
                root_signer = load_root_signer(self.network, bank)
                key = self.signers[bank].key
                raw_bodies = [
                    self.factory.open_account(bank, root_signer, key, tier, random_id())
                    for _ in "12"
                ]
                async with NodeClient.for_node(self.network, bank, bank) as client:
                    open_outcomes = await submit_until_final(client, raw_bodies)
                self.accounts[bank] = [AccountId(outcome.opened) for outcome in open_outcomes]
                payer = self.accounts[bank][0]
                issue = self.factory.issue("central-bank", issuer, payer, "USD", 10**6, random_id())
                await submit_until_final(issuer_client, [issue])

    def payment(self, bank: str) -> bytes:
        """Return a signed payment of one US cent from the bank's first account to its second."""
        payer, receiver = self.accounts[bank]
        return self.factory.transfer(self.signers[bank], payer, receiver, "USD", 1, random_id())

    async def submit_batches_until_stopped(self, bank: str, stop: asyncio.Event) -> None:
        """Submit batches to the bank's own node until `stop` is set, waiting for each to be
        accepted.
        """
        async with NodeClient.for_node(self.network, bank, bank) as client:
            while not stop.is_set():
                raw_bodies = [self.payment(bank) for _ in range(BATCH)]
                self.submitted += len(raw_bodies)
                try:
                    reply = await client.submit(raw_bodies, ACCEPTED, 5_000)
                except Exception:  # noqa: BLE001  # whatever it is, the node did not answer
                    # The node is down. The batch's status is unknown, so it is not recorded.
                    await asyncio.sleep(self.pause_s)  # paces the load
                    continue
                for raw, row in zip(raw_bodies, reply.rows, strict=False):
                    if row.state >= ACCEPTED:
                        self.accepted[row.body_id] = raw
                await asyncio.sleep(self.pause_s)  # paces the load

    async def settle_payments_until_stopped(self, bank: str, stop: asyncio.Event) -> None:
        """Submit payments one at a time to the bank's own node until `stop` is set, waiting for
        each to be final.
        """
        async with NodeClient.for_node(self.network, bank, bank) as client:
            while not stop.is_set():
                try:
                    reply = await client.submit([self.payment(bank)], FINAL, 10_000)
                except Exception:  # noqa: BLE001  # whatever it is, the node did not answer
                    await asyncio.sleep(self.probe_pause_s)  # paces the load
                    continue
                highest_height = self.settled_at[-1][1] if self.settled_at else 0
                if (
                    reply.rows
                    and reply.rows[0].state == FINAL
                    and reply.rows[0].height > highest_height
                ):
                    self.settled_at.append((time.monotonic(), reply.rows[0].height))
                await asyncio.sleep(self.probe_pause_s)  # paces the load

    async def fetch_final_reasons(self) -> dict[bytes, int]:
        """Resubmit every accepted payment to a different node, and return the reason codes by body
        id.
        """
        outcomes = await self._fetch_final_outcomes()
        return {body_id: outcome.reason for body_id, outcome in outcomes.items()}

    async def _fetch_final_outcomes(self) -> dict[bytes, Outcome]:
        outcomes: dict[bytes, Outcome] = {}
        by_bank: dict[str, list[bytes]] = {bank: [] for bank in self.banks}
        owners = {self.accounts[bank][0]: bank for bank in self.banks}
        for raw in self.accepted.values():
            by_bank[owners[AccountId(decode(raw).account)]].append(raw)
        for index, bank in enumerate(self.banks):
            other_node = self.banks[(index + 1) % len(self.banks)]
            async with NodeClient.for_node(self.network, other_node, bank) as client:
                for start in range(0, len(by_bank[bank]), 200):
                    batch = by_bank[bank][start : start + 200]
                    reply = await client.submit(batch, FINAL, 20_000)
                    outcomes |= decode_outcomes(reply)
        return outcomes

    async def confirm_accepted_settled(self) -> int:
        """Check that every payment accepted since the last call has settled, and return their
        number. The payers keep running meanwhile.
        """
        snapshot = PaymentClients(self.network, accepted=self.accepted)
        snapshot.accounts, self.accepted = self.accounts, {}
        reasons = await snapshot.fetch_final_reasons()
        lost = [body_id.hex() for body_id in snapshot.accepted if reasons.get(body_id) != 0]
        if lost:
            raise ScriptError(
                f"{len(lost)} accepted payments did not settle: {', '.join(lost[:5])}"
            )
        return len(snapshot.accepted)

    async def assert_settled_without_resubmission(self) -> None:
        """Assert that the network has settled every accepted payment by itself.

        A resubmission would settle a lost payment, so this first waits until no node has work.
        """

        async def fetch_idle_height() -> int:
            statuses = [
                await asyncio.to_thread(self.network.status, name) for name in self.network.members
            ]
            is_idle = not any(status["pool_size"] for status in statuses)
            return max(status["height"] for status in statuses) if is_idle else 0

        idle_height = await wait_until_async(fetch_idle_height, "payments stay in a mempool")
        outcomes = await self._fetch_final_outcomes()
        lost_count = sum(outcome.height > idle_height for outcome in outcomes.values())
        assert not lost_count, f"{lost_count} accepted payments were lost until resubmitted"

    async def assert_no_accepted_payment_lost(self) -> None:
        """Assert that every accepted payment has settled and that all running nodes reach the same
        state.
        """
        reasons = await self.fetch_final_reasons()
        assert set(reasons) == set(self.accepted)
        assert all(reason == 0 for reason in reasons.values())
        roots = await asyncio.to_thread(
            self.network.wait_for_same_state, list(self.network.running)
        )
        assert len(set(roots.values())) == 1


def random_id() -> bytes:
    return secrets.token_bytes(32)
