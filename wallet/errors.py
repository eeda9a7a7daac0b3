"""What can go wrong for an app, and what to do. Every error carries a stable `code`, a sentence and a `hint`.

A payment that the *ledger* rejects is not an error but an outcome with a receipt. Errors are refusals before
ordering, nodes that lie, networks out of reach, and above all `OutcomeUnknown`: the payment may settle, so do not pay it again.
"""

from collections.abc import Callable
from decimal import Decimal
from functools import wraps
from typing import ParamSpec, Self, TypeVar

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import BY_CODE, RejectReason
from tallystick.wallet.transaction_ref import Reference

P = ParamSpec("P")
T = TypeVar("T")


class WalletError(Exception):
    """The base of all errors of the wallet."""

    code = "WALLET_ERROR"
    hint = ""
    reference: Reference | None = None
    """The transaction that was sent, if any. To pay again, use the same id: then at most one of the two can settle."""
    request_id: str = ""
    """Under which the nodes' logs tell of this call; empty if nothing was to be sent."""

    def __init__(self, sentence: str, *, hint: str = "") -> None:
        self.message = sentence
        self.hint = hint or type(self).hint
        Exception.__init__(self, sentence)
        if self.hint:
            self.add_note(f"hint: {self.hint}")  # stands below the sentence in a traceback

    @property
    def sentence(self) -> str:
        """The earlier name of `message`, kept for compatibility."""
        return self.message

    @sentence.setter
    def sentence(self, message: str) -> None:
        self.message = message

    def about(self, reference: Reference) -> Self:
        """The same error with the `reference` of one transaction."""
        twin = type(self).__new__(type(self), *self.args)
        twin.__dict__.update(self.__dict__, reference=reference)
        return twin


class BadFile(WalletError):
    """A network file, genesis file, token or certificate that cannot be used."""

    code = "BAD_FILE"
    hint = "Ask your operator for the network folder's files again: network.json and genesis.json."


class NoRights(BadFile, PermissionError):
    """This user may not read or write the file. It is also a `PermissionError`, for programs that catch that."""

    hint = "Check who owns the file and its folder, and their permissions."

    def __str__(self) -> str:
        return self.message


class BadKeystore(WalletError):
    """The keystore file cannot be opened. Deliberately does not say which byte was wrong."""

    code = "BAD_KEYSTORE"
    hint = "Check the password and that the file is an Ethereum keystore of version 3, unchanged."


class WrongNetwork(WalletError):
    """A node speaks for another network than the genesis file."""

    code = "WRONG_NETWORK"
    hint = "Compare the genesis file with your operator's: its hash is the network's name."


class Unreachable(WalletError):
    """No node answered. Nothing was handed over by this call."""

    code = "UNREACHABLE"
    hint = "This call handed nothing over. Check the connection and network.json; `tallystick status` asks every node."


class Closed(WalletError):
    """The wallet was closed. Nothing was sent."""

    code = "CLOSED"
    hint = "Use the wallet inside `async with` (or `with`), or connect a new one."


class Untrusted(WalletError):
    """A node gave an answer that its evidence does not support. The answer was ignored."""

    code = "UNTRUSTED"
    hint = "Keep the message and tell the node's operator; the wallet goes on with other nodes."


class BadProof(Untrusted, Refused):
    """The file is not a receipt or an absence, or it was changed. It is also a `Refused`, for programs that catch that."""

    hint = "Ask for the file again: it proves something only as it was written."

    def __init__(self, reason: RejectReason, detail: str = "", **facts: object) -> None:
        super().__init__(f"{reason.code}: {detail or reason.sentence}")
        self.reason = reason
        self.detail = detail or reason.sentence
        self.facts = facts
        self.code = reason.code


class Denied(WalletError):
    """The node does not know us or does not permit this. A payment that was signed may still settle, see `NotTaken`."""

    code = "FORBIDDEN"
    hint = "Renew the token (`tallystick network token`) or use one with the scope that this call needs."

    def __init__(self, sentence: str, reason: RejectReason, *, hint: str = "") -> None:
        super().__init__(sentence, hint=hint)
        self.reason = reason
        self.code = reason.code


class NotFound(WalletError):
    """There is no such account, transaction or receipt on the certified ledger."""

    code = "NOT_FOUND"
    hint = "Check the account and the id."


class Archived(WalletError):
    """The transaction was ordered, or may have been, in a block that the nodes that answered have pruned."""

    code = "BELOW_SNAPSHOT"
    hint = "Do not pay again. Ask a node that keeps old blocks, or an operator for its archive."


class NotAccepted(WalletError):
    """Refused before ordering, and there is no receipt. `reason` says why.

    With a `reference`, f+1 members refused it. A lying node can hold the signed bytes and submit them later, until their deadline. So to
    pay again, use the id of `reference`.
    """

    transactions_max: int | None = None
    """Transactions that one request may hold, if the node refused a larger one."""

    def __init__(self, reason: RejectReason, detail: str = "", *, hint: str = "") -> None:
        sentence = f"{reason.code}: {detail or reason.sentence}"
        super().__init__(sentence, hint=hint or HINTS.get(reason, ""))
        self.reason = reason
        self.detail = detail or reason.sentence
        self.code = reason.code
        self.retryable = reason.retryable

    def of_this_request(self) -> "NotAccepted":
        """The same refusal, marked as one of the last request only: an earlier one may have sent the same bytes."""
        detail = self.detail.replace("Nothing was accepted.", "This request was not taken.")
        twin = NotAccepted(self.reason, detail, hint=self.hint)
        twin.reference, twin.transactions_max = self.reference, self.transactions_max
        return twin


NotTaken = NotAccepted
"""The earlier name of `NotAccepted`, kept for compatibility."""


class NotSent(NotAccepted, Refused):
    """The wallet's own check refused it, and nothing was sent. It is also a `Refused`, for programs that catch that."""

    reason: RejectReason
    detail: str

    def __init__(
        self, reason: RejectReason, detail: str = "", *, hint: str = "", **facts: object
    ) -> None:
        super().__init__(reason, detail, hint=hint)
        self.facts = facts


class RefundTooLarge(NotSent):
    """The refund exceeds what is left of the payment. Nothing was sent, and a retry will not help."""

    code = "REFUND_TOO_LARGE"
    hint = "Do not retry this refund. Refund at most the refundable amount."

    refundable: Decimal
    """The largest amount that can still be refunded."""

    def __init__(self, refundable: Decimal, asset: str) -> None:
        detail = f"of this payment {refundable} {asset} are left to refund"
        WalletError.__init__(self, f"{self.code}: {detail}")
        self.reason, self.detail, self.facts = RejectReason.BAD_FIELD, detail, {}
        self.retryable = False
        self.refundable = refundable


class OutcomeUnknown(WalletError):
    """The transaction was sent, or may have been, and there is no final answer yet. Never pay again under another id.

    `reference` names the transaction: call `Wallet.resolve` with it (or with this error) until it is settled, rejected or expired.
    """

    code = "OUTCOME_UNKNOWN"
    hint = (
        "Do not pay again under a new id. Ask again: `tallystick receipt show ACCOUNT ID`, or in a program"
        " `wallet.resolve(error)`."
    )

    reference: Reference

    def __init__(self, sentence: str, reference: Reference, *, hint: str = "") -> None:
        super().__init__(sentence, hint=hint)
        self.reference = reference


_AN_ACCOUNT = "`tallystick account open` says an account's id; the address of a key is not one."

HINTS = {
    RejectReason.PAST_DEADLINE: "Check this machine's clock; sign again under the same id with a later deadline.",
    RejectReason.TOO_FAR_DEADLINE: "Choose a shorter validity, or check this machine's clock.",
    RejectReason.WRONG_CHAIN: "The genesis file is another network's: take the one beside network.json.",
    RejectReason.OVERLOADED: "Wait as long as Retry-After says and send the same bytes again.",
    RejectReason.QUOTA_SPENT: "Send the same bytes again, more slowly, or ask for a larger quota.",
    RejectReason.NOT_READY: "The node is starting or stopping; another one may be ready.",
    RejectReason.NOT_CONFIRMED: "Ask again: the members elect a leader, or too few are up. Without --confirmed, read what is proven.",
    RejectReason.BAD_SIGNATURE: "The key, the account or the genesis file do not belong together.",
    RejectReason.WRONG_KEYS: "Sign with the account's present keys, under the same id: then nothing is paid twice.",
    RejectReason.UNAUTHENTICATED: "Give a token (--token-file) or a client certificate that the node knows.",
    RejectReason.FOREIGN_ACCOUNT: "The token is not valid for this account: it belongs to another participant or is bound to other accounts.",
    RejectReason.FORBIDDEN: "Use a token with the scope that the message names.",
    RejectReason.BAD_KEY: "A public key is the 66 hex digits that `tallystick keys new` shows.",
    RejectReason.WRONG_KEYS: "`tallystick account show ACCOUNT` names the keys that count; sign with --keystore and --account.",
    RejectReason.UNKNOWN_ACCOUNT: _AN_ACCOUNT,
    RejectReason.UNKNOWN_CREDITOR: _AN_ACCOUNT,
    RejectReason.ID_TAKEN: "`tallystick receipt show ACCOUNT ID` tells of the first; another payment wants an id of its own.",
    RejectReason.UNKNOWN_ASSET: "See `assets` in the genesis file.",
    RejectReason.BAD_FIELD: "Correct the field and try again; nothing was sent.",
}
"""What to do about a reason, where that is not obvious."""


def from_problem(code: str, detail: str, transactions_max: int | None = None) -> WalletError:
    """The error for a node's problem code. Unknown codes are kept as they are."""
    reason = BY_CODE.get(code)
    if reason is None:
        error = WalletError(
            f"{code}: {detail}", hint="This release does not know the code: see the node's version."
        )
        error.code = code
        return error
    if reason in (
        RejectReason.UNAUTHENTICATED,
        RejectReason.FORBIDDEN,
        RejectReason.FOREIGN_ACCOUNT,
    ):
        return Denied(f"{code}: {detail or reason.sentence}", reason, hint=HINTS[reason])
    if reason is RejectReason.NOT_FOUND:
        return NotFound(detail or reason.sentence)
    if reason is RejectReason.BELOW_SNAPSHOT:
        return Archived(detail or reason.sentence)
    error = NotAccepted(reason, detail)
    error.transactions_max = transactions_max
    return error


def from_refused(refused: Refused) -> NotAccepted:
    """The SDK's error for a refusal by our own checks."""
    if isinstance(refused, NotAccepted):
        return refused
    error = NotSent(refused.reason, refused.detail)
    error.facts = refused.facts
    return error


def own_errors(function: Callable[P, T]) -> Callable[P, T]:
    """A decorator: the function raises `NotSent` where it raised `Refused`."""

    @wraps(function)
    def speaking(*args: P.args, **named: P.kwargs) -> T:
        try:
            return function(*args, **named)
        except Refused as refused:
            raise from_refused(refused) from None

    return speaking
