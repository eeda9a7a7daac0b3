"""Plays a bank's compliance officers, who decide sanctions hits and lift blocks together."""

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.network.wire.bounds import POOLED_BLOCKS_MAX
from tallystick.wallet.client import Wallet
from tallystick.wallet.history.screening_hits import ScreeningHit

REASON: Final = "Checked against the documents."
HITS_MAX: Final = 1_000


def is_hit_on(hit: ScreeningHit, iban: str) -> bool:
    return any(iban in fact.value for fact in hit.facts)


@dataclass(frozen=True, slots=True)
class Officers:
    """Each wallet has one officer's key, reviewer account and token."""

    wallets: Sequence[Wallet]

    async def list_open_hits(self) -> list[ScreeningHit]:
        return await self.wallets[0].books.hits.listed(limit=HITS_MAX)

    async def confirm_hit(self, hit: ScreeningHit) -> None:
        await self.wallets[0].books.hits.confirm(hit, REASON)

    async def clear_hit(self, hit: ScreeningHit) -> None:
        """Add the signatures that the clearance lacks. The first officer always signs first."""
        for wallet in self.wallets[1:] if hit.first_approver else self.wallets:
            for current in await wallet.books.hits.in_case(hit.case):
                if current.id == hit.id and current.state != "cleared":
                    await wallet.books.hits.clear(current, REASON)

    async def lift_blocks(self, account: str, asset: str, amounts_minor: Container[int]) -> None:
        """Lift each of an account's blocks that has one of these amounts."""
        blocks = (await self.wallets[0].controls(account)).restrictions
        amounts = {
            block.reference: block.amount_minor
            for block in blocks
            if block.asset == asset and not block.is_total
        }
        if any(block.is_total for block in blocks):
            history = self.wallets[0].books.control_history
            for entry in await history.fetch_restrictions({"account": account}, POOLED_BLOCKS_MAX):
                if entry.asset == asset:
                    amounts[bytes.fromhex(entry.reference)] = int(entry.amount_minor)
        for reference, amount_minor in amounts.items():
            if amount_minor in amounts_minor:
                for wallet in self.wallets:
                    await wallet.lift(account, reference=reference)
