"""Saves the fraud service's account history to a file, so that a restart does not have to read the
whole ledger.

The file is only a cache of data derived from the ledger. It is rebuilt if it is missing or corrupt,
or belongs to another network. A file from an earlier feature version is used until a model or a
monitoring rule needs the newer features.
"""

from hashlib import sha256
from pathlib import Path
from typing import Final

import structlog

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.scorer import PaymentScorer

_CHECKSUM_BYTES: Final = 32

log = structlog.get_logger("fraud")


def save_state(path: Path, network: bytes, scorer: PaymentScorer) -> None:
    """Write the state file, and log a warning on failure. `network` is the genesis hash."""
    data = scorer.dump()
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_output(path, sha256(network + data).digest() + data, private=True)
    except OSError as error:
        log.warning(
            "the next start will read more of the ledger", file=str(path), why=error.strerror
        )


def load_state(path: Path, network: bytes, until: int, version_min: int = 1) -> PaymentScorer:
    """Load the saved scoring state, or return an empty state if the file is missing or unusable.

    `until` is the ledger position up to which the database has recorded scores. A state that is
    ahead of it is discarded, because resuming from there would skip payments. So is a state of a
    feature version below `version_min`.
    """
    try:
        content = path.read_bytes()
        checksum, data = content[:_CHECKSUM_BYTES], content[_CHECKSUM_BYTES:]
        if sha256(network + data).digest() != checksum:
            raise OperationalError("the state file is corrupt or belongs to another network")
        scorer = PaymentScorer.from_bytes(data)
        if scorer.history.position > until:
            raise OperationalError(
                "the fraud service's state file is ahead of the books database: it covers ledger "
                "positions that the database does not have"
            )
        if scorer.history.version < version_min:
            raise OperationalError(f"the state file lacks the features of version {version_min}")
    except FileNotFoundError:
        return PaymentScorer()
    except (OSError, OperationalError) as error:
        log.warning("the ledger is read from its beginning", file=str(path), why=str(error))
        return PaymentScorer()
    return scorer
