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
    OutcomeUnknown,
    RefundTooLarge,
    SecondSignatureRequired,
    SignerUnavailable,
    Unreachable,
    Untrusted,
    WalletError,
    WrongNetwork,
)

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
    "OutcomeUnknown",
    "RefundTooLarge",
    "SecondSignatureRequired",
    "SignerUnavailable",
    "Unreachable",
    "Untrusted",
    "WalletError",
    "WrongNetwork",
]
