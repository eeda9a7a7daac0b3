"""Signs this validator's statement that it is ready for a later protocol level
(`contracts.protocol_levels`).

A validator must not have valid signatures for two definitions of the same level. Each
statement is written to disk before the signature is returned, so a different release that later
runs here can see it.

`node.api` authorizes the request, `contracts.upgrade` checks that enough validators are ready, and
`node.api.status_handlers` serves `readyz`.
"""

from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from tallystick.common.atomic_files import write_output
from tallystick.contracts.deadlines import READY_MS_MAX
from tallystick.contracts.protocol_levels import (
    LEVEL_KEY,
    LEVELS,
    NEWEST,
    decode_level,
    level_digest,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Ready
from tallystick.network.wire.vote_signing import ready_message
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import VoteSigner
from tallystick.node.runtime.token_vote_signer import VoteKeyUnavailable

FILE: Final = "ready.json"
"""Name of the readiness file in the data folder."""


class ReadinessStatement(msgspec.Struct, frozen=True, omit_defaults=True):
    """A readiness statement that this validator signed, as stored on disk."""

    level: int
    meaning: str
    """Hash of the protocol level's definition, in hex."""
    until_ms: int
    later: tuple["ReadinessStatement", ...] = ()
    """The statements for higher levels."""


class ReadinessSigner:
    """Signs this validator's readiness statements for protocol upgrades."""

    def __init__(self, signer: VoteSigner, ledger: Ledger, folder: Path) -> None:
        """Create the signer. Its statements are stored in `folder`."""
        self._signer, self._ledger, self._path = signer, ledger, folder / FILE

    def sign_readiness(self, level: int) -> Ready:
        """Sign a statement that this validator supports protocol level `level`. It is valid for one
        hour of block time.

        Any level above the current one can be signed, so that an operator can prepare several
        upgrades at once. The ledger still applies them in order.

        Raises `Refused` with WRONG_LEVEL if the network has reached `level` or this release does
        not support it. Raises `Refused` with NOT_READY if this node is not in the validator set, or
        has an unexpired statement for a different definition of the level.
        """
        ledger = self._ledger
        current_level = self._current_level
        if level <= current_level:
            raise Refused(
                RejectReason.WRONG_LEVEL,
                f"the network is at protocol level {current_level}, so the next level is "
                f"{current_level + 1}; a validator can declare readiness only for a higher level",
            )
        if level not in LEVELS:
            raise Refused(
                RejectReason.WRONG_LEVEL,
                f"this node's release supports protocol levels up to {NEWEST}: install a newer "
                "release",
            )
        if self._signer.node not in ledger.members:
            raise Refused(RejectReason.NOT_READY, "this node is not in the current validator set")
        level_hash = level_digest(LEVELS[level])
        until_ms = ledger.time_ms + READY_MS_MAX
        self._save_statement(ReadinessStatement(level, level_hash.hex(), until_ms))
        message = ready_message(ledger.chain, ledger.genesis.lane, level, level_hash, until_ms)
        try:
            return Ready(self._signer.node, until_ms, self._signer.sign(message))
        except VoteKeyUnavailable as error:
            raise Refused(RejectReason.NOT_READY, str(error)) from None

    def _save_statement(self, statement: ReadinessStatement) -> None:
        """Persist a readiness statement with the unexpired ones for other levels. Raises `Refused`
        if it conflicts with an unexpired earlier one.
        """
        now_ms = self._ledger.time_ms
        try:
            statements_by_level = {
                saved.level: saved for saved in self._load_statements() if saved.until_ms >= now_ms
            }
            previous = statements_by_level.get(statement.level)
            if previous is not None and previous.meaning != statement.meaning:
                minutes = 1 + (previous.until_ms - now_ms) // 60_000
                raise Refused(
                    RejectReason.NOT_READY,
                    "this validator already declared itself ready for protocol level "
                    f"{statement.level} while running another release, which defines that level "
                    f"differently. Try again in {minutes} minutes, when that declaration has "
                    "expired",
                )
            statements_by_level[statement.level] = statement
            # The file holds the lowest level's statement, with the others nested in it.
            statements = [statements_by_level[level] for level in sorted(statements_by_level)]
            document = replace(statements[0], later=tuple(statements[1:]))
            write_output(self._path, msgspec.json.encode(document))
        except OSError as error:
            raise Refused(
                RejectReason.NOT_READY,
                "cannot save this validator's statement that it is ready for the protocol "
                f"upgrade: {error}",
            ) from error

    def _load_statements(self) -> list[ReadinessStatement]:
        """Return the stored statements for the levels that the ledger has not reached."""
        try:
            lowest = msgspec.json.decode(self._path.read_bytes(), type=ReadinessStatement)
        except (FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError):
            return []
        statements = (replace(lowest, later=()), *lowest.later)
        return [statement for statement in statements if statement.level > self._current_level]

    @property
    def _current_level(self) -> int:
        return decode_level(self._ledger.state.record(LEVEL_KEY)).number
