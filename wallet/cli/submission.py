"""Signs and sends one transaction for a command, and prints its outcome.

Not here: what is signed (each command), how an outcome is printed and which exit code it has (`outcome_output`).
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from tallystick.common.atomic_files import check_writable
from tallystick.wallet.argument_checks import new_id
from tallystick.wallet.cli.option_groups import Group
from tallystick.wallet.cli.options import TIMEOUT_S, Json, Payer, Timeout, TransactionId
from tallystick.wallet.cli.outcome_output import exit_of, show_outcome
from tallystick.wallet.cli.output import telling
from tallystick.wallet.cli.sent_record import HANDOVER
from tallystick.wallet.cli.wallet_factory import Who
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.network.wire.transactions import Transaction
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.tx_builder import Terms


def named(id_: str) -> str:
    """`id_`, or a random id if it is empty. It is chosen before sending, so that an interrupted command can say it."""
    return id_ or new_id()


def send(
    who: Who,
    call: "Callable[[Wallet], Awaitable[Outcome]]",
    json: bool,
    id_: str = "",
    key: bool = True,
) -> None:
    """Open the key, let `call` sign and send, and print the outcome. Exits with the outcome's code unless it settled.

    `id_`: the transaction's id, to be named when the command is interrupted. `key`: False if `call` signs nothing. With
    `who.approvals`, a request for signatures is written to that file and nothing is sent.
    """

    from tallystick.wallet.cli.approval_option import Wanted, ask

    async def with_terms(wallet: "Wallet") -> "tuple[Outcome | None, Terms]":
        try:
            return await call(wallet), wallet.terms
        except Wanted as wanted:
            await ask(wallet, wanted, json)
            return None, wallet.terms

    with telling(json):
        HANDOVER.again = again(id_)
        if who.approvals is not None:
            _check_request(who.approvals)
        outcome, terms = who.run(with_terms, key=key)
        if outcome is not None:
            HANDOVER.end(exit_of(outcome))
            show_outcome(outcome, terms, json)


def _check_request(file: Path) -> None:
    """`BadFile` or `OSError` if a request for signatures cannot be written there."""
    try:
        check_writable(file, private=True, replace=False)
    except FileExistsError:
        hint = "Choose another name: the file may hold signatures of others."
        raise BadFile(f"{file} exists already", hint=hint) from None


def again(id_: str) -> str:
    """A hint how to run the command again without doing anything twice."""
    with_id = f" with --id {id_}" if id_ else ""
    return f"Or run the same command again{with_id}: nothing is done twice under one id."


@dataclass(frozen=True, slots=True)
class Sender:
    """How a command sends one transaction: who signs it, under which id, how long to wait for its end, and how to answer."""

    who: Who
    id: str
    """Never empty."""
    timeout_s: float | None
    json: bool

    def send(self, call: "Callable[[Wallet], Awaitable[Outcome]]") -> None:
        """As the function `send`. `call` sends under this id."""
        send(self.who, call, self.json, self.id)

    def sign_and_send(self, build: "Callable[[Wallet], Transaction]") -> None:
        """Sign what `build` returns, and send it until it is final."""

        async def call(wallet: "Wallet") -> "Outcome":
            return await wallet.send(wallet.sign(build(wallet)), timeout_s=self.timeout_s)

        self.send(call)


def _sender(
    *, id_: TransactionId = "", who: Payer, timeout: Timeout = TIMEOUT_S, json: Json = False
) -> Sender:
    return Sender(who, named(id_), timeout, json)


Sending = Annotated[Sender, Group(_sender)]
"""The options of a command that signs and sends one transaction."""
