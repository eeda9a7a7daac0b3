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
    keystore_signer,
    limits,
    outcomes,
    settle,
)
from localnet.network import LocalNetwork, ScriptError
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.keys.signers import LocalSigner

ACCEPTED, FINAL = 2, 3
BATCH = 10


@dataclass
class Town:
    network: LocalNetwork
    accepted: dict[bytes, bytes] = field(default_factory=dict)
    """The encoded accepted payments, by body id."""
    settled_at: list[tuple[float, int]] = field(default_factory=list)
    """(monotonic time in seconds, height), recorded whenever a payment becomes final at a new
    highest block.
    """
    submitted: int = 0
    pause_s: float = 0.02
    """The pause between one bank's batches."""

    def __post_init__(self) -> None:
        self.press = TransactionFactory.of(self.network)
        self.banks = self.network.members
        self.signers = {bank: LocalSigner.generate() for bank in self.banks}
        self.accounts: dict[str, list[AccountId]] = {}

    async def open(self) -> None:
        """Open two accounts for each bank and fund the first."""
        issuer = keystore_signer(self.network, "central-bank")
        tier, _, _ = limits(self.network, "USD")
        async with NodeClient.to(self.network, self.banks[0], "central-bank") as mint:
            for bank in self.banks:
                root, key = keystore_signer(self.network, bank), self.signers[bank].key
                raws = [self.press.open_account(bank, root, key, tier, fresh_id()) for _ in "12"]
                async with NodeClient.to(self.network, bank, bank) as client:
                    opened = await settle(client, raws)
                self.accounts[bank] = [AccountId(outcome.opened) for outcome in opened]
                payer = self.accounts[bank][0]
                issue = self.press.issue("central-bank", issuer, payer, "USD", 10**6, fresh_id())
                await settle(mint, [issue])

    def payment(self, bank: str) -> bytes:
        """Return a signed payment of one US cent from the bank's first account to its second."""
        payer, receiver = self.accounts[bank]
        return self.press.transfer(self.signers[bank], payer, receiver, "USD", 1, fresh_id())

    async def pay_on(self, bank: str, stop: asyncio.Event) -> None:
        """Submit batches to the bank's own node until `stop` is set, waiting for each to be
        accepted.
        """
        async with NodeClient.to(self.network, bank, bank) as client:
            while not stop.is_set():
                raws = [self.payment(bank) for _ in range(BATCH)]
                self.submitted += len(raws)
                try:
                    reply = await client.submit(raws, ACCEPTED, 5_000)
                except Exception:  # noqa: BLE001  # whatever it is, the node did not answer
                    # The node is down. The batch's status is unknown, so it is not recorded.
                    await asyncio.sleep(0.05)
                    continue
                for raw, row in zip(raws, reply.rows, strict=False):
                    if row.state >= ACCEPTED:
                        self.accepted[row.body_id] = raw
                await asyncio.sleep(self.pause_s)

    async def settle_on(self, bank: str, stop: asyncio.Event) -> None:
        """Submit payments one at a time to the bank's own node until `stop` is set, waiting for
        each to be final.
        """
        async with NodeClient.to(self.network, bank, bank) as client:
            while not stop.is_set():
                try:
                    reply = await client.submit([self.payment(bank)], FINAL, 10_000)
                except Exception:  # noqa: BLE001  # whatever it is, the node did not answer
                    await asyncio.sleep(0.02)
                    continue
                top = self.settled_at[-1][1] if self.settled_at else 0
                if reply.rows and reply.rows[0].state == FINAL and reply.rows[0].height > top:
                    self.settled_at.append((time.monotonic(), reply.rows[0].height))
                await asyncio.sleep(0.01)

    async def final_reasons(self) -> dict[bytes, int]:
        """Resubmit every accepted payment to a different node, and return the reason codes by body
        id.
        """
        found: dict[bytes, int] = {}
        by_bank: dict[str, list[bytes]] = {bank: [] for bank in self.banks}
        owners = {self.accounts[bank][0]: bank for bank in self.banks}
        for raw in self.accepted.values():
            by_bank[owners[AccountId(decode(raw).account)]].append(raw)
        for at, bank in enumerate(self.banks):
            other = self.banks[(at + 1) % len(self.banks)]
            async with NodeClient.to(self.network, other, bank) as client:
                for start in range(0, len(by_bank[bank]), 200):
                    part = by_bank[bank][start : start + 200]
                    reply = await client.submit(part, FINAL, 20_000)
                    found |= {body: outcome.reason for body, outcome in outcomes(reply).items()}
        return found

    async def settle_up(self) -> int:
        """Check that every payment accepted since the last call has settled, and return their
        number. The payers keep running meanwhile.
        """
        looked_at = Town(self.network, accepted=self.accepted)
        looked_at.accounts, self.accepted = self.accounts, {}
        reasons = await looked_at.final_reasons()
        lost = [body.hex() for body in looked_at.accepted if reasons.get(body) != 0]
        if lost:
            raise ScriptError(
                f"{len(lost)} accepted payments did not settle: {', '.join(lost[:5])}"
            )
        return len(looked_at.accepted)

    async def nothing_accepted_was_lost(self) -> None:
        """Assert that every accepted payment has settled and that all running nodes reach the same
        state.
        """
        reasons = await self.final_reasons()
        assert set(reasons) == set(self.accepted)
        assert all(reason == 0 for reason in reasons.values())
        roots = await asyncio.to_thread(self.network.wait_same_state, list(self.network.running))
        assert len(set(roots.values())) == 1


def fresh_id() -> bytes:
    return secrets.token_bytes(32)
