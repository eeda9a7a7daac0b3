"""Records which feature settings applied to which payments, so that a replay gives the recorded
scores after a threshold or a customer's kind has changed.

The log is a directory with one file per change, written before the first payment that it affects
is scored.
"""

from collections import deque
from pathlib import Path

import msgspec
from msgspec import Struct

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment


class _Change(Struct, frozen=True, forbid_unknown_fields=True):
    after: int
    """The change applies to payments after this ledger position."""
    thresholds: dict[str, int]
    """All thresholds."""
    kinds: dict[bytes, CustomerKind]
    """Only the kinds that changed."""


class SettingsLog:
    """Applies to each payment, in ledger order, the settings that were in force at its position."""

    def __init__(self, folder: Path | None = None) -> None:
        """Load the log. Without a folder, it is kept only in memory.

        Raises:
            OperationalError: A file of the log is unreadable or missing.
        """
        self._folder = folder
        self._count = 0
        self._pending: deque[_Change] = deque()
        if folder is not None:
            self._count = len(list(folder.glob("[0-9]*.json")))
            for number in range(self._count):
                self._pending.append(_read_change(_settings_change_path(folder, number)))
        self._kinds: dict[bytes, CustomerKind] = {}
        self.current = FeatureSettings({}, self._kinds)
        """The settings of the latest payment, which also apply to payments not yet ordered."""

    def apply(self, payment: ObservedPayment) -> ObservedPayment:
        """Return an ordered payment with the threshold and kinds that applied to it."""
        self.advance(payment.position - 1)
        return self.current.apply(payment)

    def advance(self, position: int) -> None:
        """Make `current` the settings of the payments after `position`."""
        while self._pending and self._pending[0].after <= position:
            change = self._pending.popleft()
            self._kinds.update(change.kinds)
            self.current = FeatureSettings(change.thresholds, self._kinds)

    def record(self, settings: FeatureSettings, scored_until: int) -> None:
        """Make `settings` apply to the payments that have not been scored yet.

        If the database was restored and payments are scored again, they keep their settings.

        Raises:
            OperationalError: The change cannot be written. The earlier settings stay in force.
        """
        kinds = dict(self._kinds)
        thresholds = self.current.thresholds
        effective_after = scored_until
        for pending_change in self._pending:
            kinds.update(pending_change.kinds)
            thresholds = pending_change.thresholds
            effective_after = max(effective_after, pending_change.after)
        # An account that the new settings omit becomes unknown.
        new_kinds = {**dict.fromkeys(kinds, CustomerKind.UNKNOWN), **settings.kinds}
        changed_kinds = {
            account: kind
            for account, kind in new_kinds.items()
            if kind is not kinds.get(account, CustomerKind.UNKNOWN)
        }
        if not changed_kinds and thresholds == settings.thresholds:
            return
        change = _Change(effective_after, dict(settings.thresholds), changed_kinds)
        if self._folder is not None:
            try:
                self._folder.mkdir(parents=True, exist_ok=True)
                path = _settings_change_path(self._folder, self._count)
                write_output(path, msgspec.json.encode(change), private=True)
            except OSError as error:
                raise OperationalError(f"{self._folder}: {error.strerror}") from None
        self._count += 1
        self._pending.append(change)


def _settings_change_path(folder: Path, number: int) -> Path:
    return folder / f"{number:08}.json"


def _read_change(path: Path) -> _Change:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Change)
    except (OSError, msgspec.DecodeError) as error:
        raise OperationalError(
            f"cannot read the settings log {path} ({error}); restore it from a backup"
        ) from None
