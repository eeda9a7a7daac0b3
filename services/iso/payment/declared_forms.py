"""Records the setting `payment_id` on the ledger, in a numbered sequence of markers.

A payment in the declared form makes no claim (`transaction_claims`), so all instances must agree on
that form, even after a restore. Each records its setting once, and then follows the last marker.
Every batch looks up the id of the next one.

`uetr` is permanent. Its payments leave no trace of their `TxId` on the ledger, so a later payment
without a UETR could repeat any of them.
"""

import structlog

from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import (
    Lookup,
    Lookups,
    Remembered,
    Unavailable,
    Unused,
    get_note,
)
from tallystick.services.iso.status.markers import Declaration, FormChange, UetrFlag

log = structlog.get_logger("iso")


class DeclaredForms:
    """The form of payment that needs no claim now, and those that needed none before."""

    def __init__(
        self, setting: str, check: DuplicateCheck, refusals: RefusalRecorder, valid_for_ms: int
    ) -> None:
        self.setting = setting
        self.history: list[str] = []
        """The form in each marker, or an empty string if its block is lost."""
        self.blocked_until_ms = 0
        """Until when a payment without a UETR may still reach the ledger without a claim."""
        self.uetr_since_ms: int | None = None
        """When `uetr` was declared, or 0 if that block is lost."""
        self.changed_ms = 0
        """When the current form was declared, or 0 if that block is lost."""
        self._check = check
        self._refusals = refusals
        self._valid_for_ms = valid_for_ms
        self._is_recorded = False

    @property
    def current(self) -> str:
        if self.uetr_since_ms is not None:
            return "uetr"
        return self.history[-1] if self.history else "any"

    @property
    def next_id(self) -> bytes:
        return Declaration.derive_id(len(self.history))

    async def synchronize(self, lookups: Lookups, now_ms: int, has_uetr: bool) -> Verdict | None:
        """Read new markers, and record this instance's setting once. Return PDNG if that fails.

        Only a payment that `has_uetr` records `uetr`, so that a wrong setting can be corrected.
        """
        while True:
            id_ = self.next_id
            if id_ not in lookups:
                lookups = await self._check.look_up([id_])
            if isinstance(marker := lookups[id_], Unused) and id_ == self.next_id:
                self._is_recorded |= self.current in (self.setting, "uetr")
                if self._is_recorded or (self.setting == "uetr" and not has_uetr):
                    return None
                marker = await self._record_setting(now_ms)
            if isinstance(marker, Remembered):
                (flag,) = (await self._check.look_up([UetrFlag.derive_id()])).values()
                if isinstance(flag, Unavailable):
                    return get_id_status(flag)
                if not isinstance(flag, Unused):
                    self.uetr_since_ms = 0
            if id_ != self.next_id:  # a concurrent batch has read it
                continue
            if isinstance(marker, Unavailable):
                return get_id_status(marker)
            self._apply_change(Declaration.decode_note(get_note(marker)))

    async def _record_setting(self, now_ms: int) -> Lookup:
        """Submit the next marker, and return whatever has its id afterwards."""
        change = FormChange(self.setting, now_ms, now_ms + self._valid_for_ms)
        declaration = Declaration(len(self.history), change)
        if self.setting == "uetr":
            (flag,) = (await self._refusals.reserve_unused_ids([UetrFlag(change)])).values()
            if isinstance(flag, Unavailable):
                return flag
        return (await self._refusals.reserve_unused_ids([declaration]))[declaration.id]

    def _apply_change(self, change: FormChange) -> None:
        if self.history[-1:] in (["txid"], [""]):
            self.blocked_until_ms = change.until_ms
        self.history.append(change.form)
        self.changed_ms = change.since_ms
        if change.form == "uetr":
            self.uetr_since_ms = change.since_ms
        if (self._is_recorded or self.current == "uetr") and self.current != self.setting:
            log.warning("the ledger has a different payment_id, which applies", value=self.current)
