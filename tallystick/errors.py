"""The SDK's exceptions, for example `from tallystick.errors import OutcomeUnknown`. All derive from
`WalletError`.
"""

from tallystick.wallet.core.held_error import Held
from tallystick.wallet.errors import (
    Archived,
    BadFile,
    BadKeystore,
    BadProof,
    Closed,
    DecisionUnknown,
    Denied,
    NoRights,
    NotAccepted,
    NotFound,
    NotSent,
    NotTaken,
    OutcomeUnknown,
    RefundTooLarge,
    SecondSignatureRequired,
    SignerUnavailable,
    Unreachable,
    Untrusted,
    WalletError,
    WrongNetwork,
)

# Reachable as `tallystick.errors.NAME` in earlier releases, but not part of the documented API.
from tallystick.wallet.errors import HINTS, P, from_problem, from_refused, own_errors  # noqa: F401  # isort: skip

__all__ = [
    "Archived",
    "BadFile",
    "BadKeystore",
    "BadProof",
    "Closed",
    "DecisionUnknown",
    "Denied",
    "Held",
    "NoRights",
    "NotAccepted",
    "NotFound",
    "NotSent",
    "NotTaken",
    "OutcomeUnknown",
    "RefundTooLarge",
    "SecondSignatureRequired",
    "SignerUnavailable",
    "Unreachable",
    "Untrusted",
    "WalletError",
    "WrongNetwork",
]
