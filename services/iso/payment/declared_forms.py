"""Records the setting `payment_id` on the ledger, in a numbered sequence of markers.

A payment in the declared form makes no claim (`transaction_claims`), so all instances must agree on
that form, even after a restore. Each records its setting once, and then follows the last marker.
Every batch looks up the id of the next one.
"""

from collections.abc import Mapping
from typing import Final, TypeAlias

import structlog

from tallystick.network.wire.digest import Tag
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder

Lookups: TypeAlias = Mapping[bytes, EarlierTransaction | None]
"""Ids that have just been looked up, with None for an unused one."""

_MARKER_ID: Final = Tag(b"tallystick/iso/payment-id")
_FORMS: Final = {form.encode().ljust(24): form for form in ("any", "uetr", "txid")}
"""The first 24 bytes of a note. The rest is the time until which earlier payments are valid."""

log = structlog.get_logger("iso")


class DeclaredForms:
    """The form of payment that needs no claim now, and those that needed none before."""

    def __init__(
        self, setting: str, check: DuplicateCheck, refusals: RefusalRecorder, valid_for_ms: int
    ) -> None:
        self.setting = setting
        self.history: list[str] = []
        """The form in each marker, or an empty string if its block is lost."""
        self.blocked_until_ms = {"uetr": 0, "txid": 0}
        """Until when a payment of the other form may still reach the ledger without a claim."""
        self._check = check
        self._refusals = refusals
        self._valid_for_ms = valid_for_ms
        self._is_recorded = False

    @property
    def current(self) -> str:
        return self.history[-1] if self.history else "any"

    @property
    def next_id(self) -> bytes:
        return _MARKER_ID.hash(len(self.history).to_bytes(4))

    async def synchronize(self, lookups: Lookups, now_ms: int) -> Verdict | None:
        """Read new markers, and record this instance's setting once. Return PDNG if that fails."""
        while True:
            id_ = self.next_id
            if id_ not in lookups:
                lookups = await self._check.find_earlier_transactions([id_])
            if (marker := lookups.get(id_)) is None and id_ == self.next_id:
                self._is_recorded |= self.current == self.setting
                if self._is_recorded:
                    return None
                note = self.setting.encode().ljust(24) + (now_ms + self._valid_for_ms).to_bytes(8)
                marker = (await self._refusals.reserve_unused_ids({id_: note}))[id_]
            if marker is None or id_ != self.next_id:  # a concurrent batch has read it
                continue
            if marker.is_unknown and not marker.remembered_status:
                return marker.verdict
            for form in self.blocked_until_ms:
                if self.current not in ("any", form):
                    self.blocked_until_ms[form] = int.from_bytes(marker.note[24:])
            self.history.append(_FORMS.get(marker.note[:24], ""))
            if self._is_recorded and self.current != self.setting:
                log.warning("another instance has a different payment_id", value=self.current)
