"""`tallystick receipt`: fetch a receipt, and verify one with nothing but the genesis file."""

import re
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import (
    GENESIS_HERE,
    TIMEOUT_S,
    Force,
    GenesisFile,
    Json,
    Out,
    Reader,
    Timeout,
)
from tallystick.wallet.cli.outcome_output import outcome_document, show_outcome
from tallystick.wallet.cli.output import NO, fail, show_json, telling
from tallystick.wallet.cli.verification_output import show_verdict
from tallystick.wallet.cli.wallet_factory import genesis_at
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.network.wire.eip712 import Digester
    from tallystick.network.wire.transactions import Transaction
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome

_HEX = re.compile(rb"(?:[0-9a-f]{2}){100,}")
"""A transaction has more bytes than that; nothing else in such files has."""

app = typer.Typer(no_args_is_help=True, help="Receipts: evidence of what became of a payment.")


@app.command()
@grouped
def show(
    account: Annotated[str, typer.Argument(help="Paying account, 40 hex digits.")],
    id_: Annotated[str, typer.Argument(metavar="ID", help="64 hex digits, a UETR or a reference.")],
    digest: Annotated[str, typer.Option(help="Only the transaction of this digest.")] = "",
    out: Annotated[
        Path | None, typer.Option("--out", "-o", help="Keep the receipt in this file.")
    ] = None,
    force: Force = False,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Fetch a receipt, verify it, and say what became of the payment. Exit codes as those of `pay`."""
    from tallystick.network.proofs.json_format import receipt_to_bytes

    wanted = _digest(digest) if digest else None

    async def call(wallet: "Wallet") -> "tuple[Outcome, Terms]":
        return await wallet.resolve(account, id_, wanted), wallet.terms

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        outcome, terms = reader.run(call, key=False)
        receipt = getattr(outcome, "receipt", None)
        if out is not None and receipt is not None:
            write_output(out, receipt_to_bytes(receipt), replace=force)
        show_outcome(outcome, terms, json)


@app.command()
@grouped
def absent(
    account: Annotated[str, typer.Argument(help="Paying account, 40 hex digits.")],
    id_: Annotated[str, typer.Argument(metavar="ID", help="64 hex digits, a UETR or a reference.")],
    transaction: Annotated[
        Path,
        typer.Option(
            "--transaction",
            "-x",
            help="A file that holds its bytes in hex: what `pay --keep` kept, or the journal of `pay --file`.",
        ),
    ],
    digest: Annotated[
        str, typer.Argument(help="The transaction's digest, if the file has several of this id.")
    ] = "",
    out: Out = None,
    force: Force = False,
    *,
    reader: Reader,
    timeout: Timeout = None,
    json: Json = False,
) -> None:
    """Prove that a payment was never ordered and never can be, once the window of its deadline is closed.

    The transaction is needed, since its deadline is in it: from any other window every payment is absent. Its signatures are
    not. What `--out` keeps is verified by `receipt verify`.

    \b
    Exit codes:
      0 proven: never ordered, and never can be
      1 it was ordered; its receipt is told as by `receipt show`
      2 the command line or a file is wrong
      3 not known yet: its window is still open, ask again
    """
    wanted = _digest(digest) if digest else None

    async def call(wallet: "Wallet") -> "tuple[Outcome, Terms]":
        found = wanted_in(transaction, account, id_, wanted, wallet.digester)
        waits_s = TIMEOUT_S if timeout is None else timeout
        return await wallet.resolve(
            account, id_, transaction=found, timeout_s=waits_s
        ), wallet.terms

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        outcome, terms = reader.run(call, key=False)
        absence = getattr(outcome, "absence", None)
        if absence is None:
            show_outcome(outcome, terms, json)
            raise typer.Exit(NO)
        if out is not None:
            from tallystick.network.proofs.json_format import absence_to_bytes

            write_output(out, absence_to_bytes(absence), replace=force)
        if json:
            show_json(outcome_document(outcome, terms))
        else:
            typer.secho("PROVEN: never ordered, and never can be", fg="green", bold=True)


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="The receipt.")],
    genesis: GenesisFile = GENESIS_HERE,
    payee: Annotated[
        str | None, typer.Option(metavar="ACCOUNT", help="Who must have been paid.")
    ] = None,
    payer: Annotated[
        str | None, typer.Option(metavar="ACCOUNT", help="Who must have paid.")
    ] = None,
    amount: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="What must have been paid, such as 4.00.")
    ] = None,
    asset: Annotated[str | None, typer.Option(help="In which asset, such as USD.")] = None,
    reference: Annotated[
        str | None, typer.Option(metavar="ID", help="Under which id: hex, a UETR or a reference.")
    ] = None,
    json: Json = False,
    request: Annotated[
        str | None,
        typer.Option(metavar="TEXT", help="The payment request that it must pay, or its file."),
    ] = None,
) -> None:
    """Check a receipt, a proof of non-settlement, a statement with proofs or a payment's message with its proof against the genesis file alone,
    step by step, without a network.

    A genuine receipt may be of another payment: what you expect of it is checked as well, and that it has settled.

    Exit codes: 0 genuine and final, 1 not genuine or not readable, 3 genuine but interim: true as of its height, and not the end.
    """
    from tallystick.network.iso20022.message_proof import is_message_proof
    from tallystick.network.proofs.json_format import (
        absence_from_bytes,
        is_absence,
        receipt_from_bytes,
    )
    from tallystick.network.proofs.non_inclusion import verify_absence
    from tallystick.network.proofs.payment_details import ExpectedPayment
    from tallystick.network.proofs.statement_file import STATEMENT_BYTES_MAX
    from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
    from tallystick.network.proofs.verifier import Verifier
    from tallystick.network.wire.errors import Refused
    from tallystick.wallet.cli.message_proofs import verify_saved_message
    from tallystick.wallet.cli.payment_requests import text_of
    from tallystick.wallet.cli.proof_files import read_proof
    from tallystick.wallet.cli.statement_proofs import is_statement, verify_saved_statement
    from tallystick.wallet.errors import Untrusted
    from tallystick.wallet.verification.proof_files import matched_to_request

    with telling(json):
        document = genesis_at(genesis)
        verifier, expected = (
            Verifier(document),
            ExpectedPayment(payee, payer, amount, asset, reference),
        )
        try:
            content = read_proof(file, STATEMENT_BYTES_MAX)
        except BadFile as unreadable:
            fail(unreadable, json, EXIT_NOT_VERIFIED)
        try:
            if request is not None and (
                is_statement(content) or is_message_proof(content) or is_absence(content)
            ):
                raise typer.BadParameter(
                    f"--request requires a receipt, and {file} is another proof"
                )
            if is_statement(content):
                raise typer.Exit(verify_saved_statement(content, document, json))
            if is_message_proof(content):
                raise typer.Exit(verify_saved_message(content, verifier, expected, json))
            if is_absence(content):
                absence = absence_from_bytes(content)
                verdict = verifier.expected(verify_absence(absence, document), expected)
                show_verdict(verdict, absence, Terms.of(document), json)
                raise typer.Exit(verdict.exit_code)
            receipt = receipt_from_bytes(content)
        except Refused as refused:
            hint = (
                "Not a receipt, or it was changed: fetch it again with `tallystick receipt show`."
            )
            error = Untrusted(f"{file} cannot be read as a receipt: {refused.detail}", hint=hint)
            fail(error, json, EXIT_NOT_VERIFIED)
        verdict = verifier.expected(verifier.receipt(receipt), expected)
        if request is not None:
            verdict = matched_to_request(verdict, receipt, text_of(request))
        show_verdict(verdict, receipt, Terms.of(document), json)
    raise typer.Exit(verdict.exit_code)


def _digest(text: str) -> bytes:
    if not re.fullmatch("(0x)?[0-9a-fA-F]{64}", text):
        raise typer.BadParameter(f"a digest is 64 hex digits, and not {text!r}")
    return bytes.fromhex(text.removeprefix("0x"))


def wanted_in(
    path: Path, account: str, id_: str, digest: bytes | None, digester: "Digester"
) -> "Transaction":
    """The transaction of these names among all the hex in a file: a journal, a signed one, or its bytes alone."""
    from tallystick.network.wire.errors import Refused
    from tallystick.network.wire.transactions.codec import decode
    from tallystick.wallet.cli.payment_file.journal import FILE_BYTES_MAX
    from tallystick.wallet.core.tx_builder import parse_account, parse_id
    from tallystick.wallet.transport.network_file import read_bounded

    names = (parse_account(account), parse_id(id_))
    found: dict[bytes, Transaction] = {}
    for each in _HEX.finditer(read_bounded(path, FILE_BYTES_MAX)):
        try:
            transaction = decode(bytes.fromhex(each[0].decode()))
        except Refused:
            continue
        if (transaction.account, transaction.id) == names:
            found[digester.digest(transaction)] = transaction
    if digest is not None and digest in found:
        return found[digest]
    if digest is None and len(found) == 1:
        return next(iter(found.values()))
    if digest is None and found:
        digests = ", ".join(each.hex() for each in found)
        raise BadFile(f"{path} holds several transactions of this id", hint=f"Name one: {digests}")
    raise BadFile(
        f"{path} holds no transaction of {'this id' if digest is None else 'this digest'}",
        hint="It is the file of `pay --keep`, or the journal of `pay --file`.",
    )
