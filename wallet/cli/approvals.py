"""`tallystick approval`: collects the signatures of several people in a file. Each sees what is to be signed.

Every command that signs writes such a file with `--approvals FILE`, instead of sending (`approval_option`). Not here: how a file is
checked (`wallet.core.approvals`).
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.cli.governance import words_of
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import (
    HERE,
    TIMEOUT_S,
    As,
    Json,
    Keystore,
    Network,
    PasswordFile,
    Reader,
    Timeout,
)
from tallystick.wallet.cli.outcome_output import payment_document
from tallystick.wallet.cli.output import harmless, moment, show_json, show_pairs, telling
from tallystick.wallet.cli.submission import send
from tallystick.wallet.cli.wallet_factory import Who

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.approvals import Approval
    from tallystick.wallet.core.outcomes import Outcome

app = typer.Typer(
    no_args_is_help=True, help="Several signatures for one transaction: a file that goes round."
)

File = Annotated[
    Path, typer.Argument(help="What a command with --approvals has written, such as `pay`.")
]


@app.command()
def show(file: File, network: Network = HERE, json: Json = False) -> None:
    """What is to be signed, who has signed it, and how many are missing."""
    with telling(json):
        wallet = Who(network).wallet(key=False)
        _show(_read(file, wallet), wallet, json)


@app.command()
def sign(
    file: File,
    network: Network = HERE,
    name: As = "",
    keystore: Keystore = None,
    password_file: PasswordFile = None,
    json: Json = False,
) -> None:
    """Add one's signature to the file, after a look at what it says. Needs no network."""
    from tallystick.wallet.core import approvals

    who = Who(network, name, keystore, password_file)
    with telling(json):
        wallet = who.wallet(key=False)
        approval = _read(file, wallet)
        if not json:
            _show(approval, wallet, json)
        check_writable(file)
        approval = approvals.sign(approval, who.signer())
        write_output(file, approvals.to_bytes(approval))
        if json:
            _show(approval, wallet, json)
        elif approval.complete:
            typer.echo(f"signed by all who must: tallystick approval send {file}")
        else:
            typer.echo(f"signed; {approval.missing} more must")


@app.command("send")
@grouped
def send_(file: File, reader: Reader, timeout: Timeout = TIMEOUT_S, json: Json = False) -> None:
    """Hand in what enough people have signed."""

    async def call(wallet: "Wallet") -> "Outcome":
        from tallystick.wallet.core import approvals

        return await wallet.send(approvals.finished(_read(file, wallet)), timeout_s=timeout)

    send(reader, call, json, key=False)


def _read(file: Path, wallet: "Wallet") -> "Approval":
    from tallystick.wallet.core import approvals
    from tallystick.wallet.transport.network_file import read_bounded

    return approvals.from_bytes(read_bounded(file, approvals.FILE_BYTES_MAX + 1), wallet.digester)


def _show(approval: "Approval", wallet: "Wallet", json: bool) -> None:
    terms, genesis = wallet.terms, wallet.network.genesis
    from tallystick.network.proofs.json_format import transaction_to_document
    from tallystick.network.wire.transactions.codec import encode

    fields: dict[str, Any] = transaction_to_document(approval.transaction)
    fields |= payment_document(encode(approval.transaction), terms)
    for unsaid in ("chain", "lane", "witnesses", "amount_minor", "uetr"):
        fields.pop(unsaid, None)
    signers = [key.hex() for key, _ in approval.signatures]
    said = {
        "threshold": approval.threshold,
        "keys": [key.hex() for key in approval.keys],
        "signed_by": signers,
        "missing": approval.missing,
    }
    words = list(words_of(approval.transaction, terms, genesis))
    if json:
        show_json({"transaction": fields} | ({"sentences": words} if words else {}) | said)
        return
    if words:
        for listed in ("limits", "tiers", "assets", "roles"):
            del fields[listed]
        typer.echo("\n".join(map(harmless, words)) + "\n")
    if "decides" in fields:
        del fields["verdict"]  # it says the same as a number
    for repeated in ("payer", "payee"):  # they are the account and the creditor
        fields.pop(repeated, None)
    if settle_by_ms := fields.pop("settle_by_ms", 0):
        fields["settle by"] = moment(settle_by_ms)
    if fields.get("payload_root") == "00" * 32:
        del fields["payload_root"]
    fields["valid until"] = moment(fields.pop("valid_until_ms"))
    fields["signatures"] = f"{len(signers)} of {approval.threshold}"
    fields["signed by"] = ", ".join(signers)
    show_pairs(fields)
