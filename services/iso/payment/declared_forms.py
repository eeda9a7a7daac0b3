"""Records the setting `payment_id` on the ledger, in a numbered sequence of markers.

A payment in the declared form makes no claim (`transaction_claims`), so all instances must agree on
that form, even after a restore. Each records its setting once, and then follows the last marker.
Every batch looks up the id of the next one.

`uetr` is permanent. Its payments leave no trace of their `TxId` on the ledger, so a later payment
without a UETR could repeat any of them.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Final, TypeAlias

import structlog

from tallystick.network.wire.digest import Tag
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder

Lookups: TypeAlias = Mapping[bytes, EarlierTransaction | None]
"""Ids that have just been looked up, with None for an unused one."""

_MARKER_ID: Final = Tag(b"tallystick/iso/payment-id")
_NOTE: Final = Struct(">16sQQ")
"""The form, the time of the change, and the time until which earlier payments are valid."""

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
        return _MARKER_ID.hash(len(self.history).to_bytes(4))

    async def synchronize(self, lookups: Lookups, now_ms: int, has_uetr: bool) -> Verdict | None:
        """Read new markers, and record this instance's setting once. Return PDNG if that fails.

        Only a payment that `has_uetr` records `uetr`, so that a wrong setting can be corrected.
        """
        flag_id = _MARKER_ID.hash(b"uetr")  # validators remember this id even without its block
        while True:
            id_ = self.next_id
            if id_ not in lookups:
                lookups = await self._check.find_earlier_transactions([id_])
            if (marker := lookups.get(id_)) is None and id_ == self.next_id:
                self._is_recorded |= self.current in (self.setting, "uetr")
                if self._is_recorded or (self.setting == "uetr" and not has_uetr):
                    return None
                note = _NOTE.pack(self.setting.encode(), now_ms, now_ms + self._valid_for_ms)
                if self.setting == "uetr":
                    flag = (await self._refusals.reserve_unused_ids({flag_id: note}))[flag_id]
                    if flag.is_unknown and not flag.remembered_status:
                        return flag.verdict
                marker = (await self._refusals.reserve_unused_ids({id_: note}))[id_]
            if marker and marker.remembered_status:
                for flag in (await self._check.find_earlier_transactions([flag_id])).values():
                    if flag.is_unknown and not flag.remembered_status:
                        return flag.verdict
                    self.uetr_since_ms = 0
            if marker is None or id_ != self.next_id:  # a concurrent batch has read it
                continue
            if marker.is_unknown and not marker.remembered_status:
                return marker.verdict
            form, since_ms, until_ms = _NOTE.unpack(marker.note.ljust(_NOTE.size, b"\0"))
            if self.history[-1:] in (["txid"], [""]):
                self.blocked_until_ms = until_ms
            self.history.append(form.rstrip(b"\0").decode(errors="replace"))
            if self.history[-1] == "uetr":
                self.uetr_since_ms = since_ms
            if (self._is_recorded or self.current == "uetr") and self.current != self.setting:
                log.warning(
                    "the ledger has a different payment_id, which applies", value=self.current
                )
