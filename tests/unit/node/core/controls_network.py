"""A test network with helpers for controls and instructions."""

from typing import Any

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.control_records import (
    CONTROLS_RECORD,
    controls_key,
    limit_set_digest,
)
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    ChangePolicy,
    Instruction,
    Leg,
    NewRole,
    Resolve,
    Restrict,
    Transaction,
)
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.unit.node.core.review_network import BANK, KEY, SHORT, ReviewNetwork

SHOP = 2
"""The bank whose root account is the payee and the capturer."""


class ControlsNetwork(ReviewNetwork):
    """A `ReviewNetwork` in which ids become reusable after a few minutes."""

    def __init__(self, level: int = NEWEST) -> None:
        super().__init__(parameters=SHORT, level=level)

    @property
    def reader(self) -> LedgerReader:
        return LedgerReader(self.get_replica(0).ledger)

    def build_signed(self, bank: int, kind: type[Transaction], key: int, **fields: Any) -> bytes:
        common = self._common_fields(bank) | {"valid_until_ms": self.now_ms + self.valid_for_ms}
        return self.sign(kind(**(common | fields)), key)  # type: ignore[arg-type]  # untyped fields

    def instruction(self, amount_minor: int = 100, **fields: Any) -> bytes:
        """Return an instruction in which the customer pays the shop, valid for a day."""
        legs = (Leg(self.customer, self.root(SHOP), "USD", amount_minor),)
        defaults = {
            "account": self.customer,
            "legs": legs,
            "settle_by_ms": self.now_ms + 86_400_000,
        }
        return self.build_signed(BANK, Instruction, KEY, **(defaults | fields))

    def authorization(self, **fields: Any) -> bytes:
        return self.instruction(capturer=self.root(SHOP), **fields)

    def capture(self, id_: bytes, digest: bytes, amount_minor: int) -> bytes:
        return self.build_signed(
            SHOP,
            Resolve,
            SHOP,
            payer=self.customer,
            payment_id=id_,
            payment=digest,
            action=int(ResolveAction.CAPTURE),
            asset="USD",
            amount_minor=amount_minor,
        )

    def outcome(self, raw: bytes) -> Outcome:
        answer = self.submit_and_wait(raw)
        return self.outcomes_at(answer.height)[answer.index]

    def set_policy(self, sets: tuple[LimitSet, ...] = (), roles: tuple[NewRole, ...] = ()) -> None:
        fields = {"limits": (), "tiers": (), "assets": (), "roles": roles, "limit_sets": sets}
        assert self.ordered(BANK, ChangePolicy, BANK, for_bank=True, **fields).reason == 0

    def set_rows(self, *rows: LimitRow) -> None:
        """Replace the customer's own rows in USD."""
        value = self.reader.record(controls_key(self.customer, bytes(16)))
        current_set = dict(CONTROLS_RECORD.decode(value).limits).get("USD") if value else None
        self.set_policy((LimitSet("USD", 0, self.customer, rows, limit_set_digest(current_set)),))

    def restrict(self, flags: int) -> None:
        fields = {"whole_customer": False, "by_authority": False, "reference": ZERO, "lift": 0}
        outcome = self.ordered(BANK, Restrict, BANK, holder=self.customer, add=int(flags), **fields)
        assert outcome.reason == 0
