"""The `tallystick iso` commands for the gateway: run it, submit and fetch messages, exchange
descriptors, and prove, trace and resolve payments.
"""

from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import typer

from tallystick.cli.extras import BOOKS
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import (
    FAILED,
    CommandError,
    print_line,
    print_result,
    print_text,
)
from tallystick.cli.wallet_support.options import PasswordFile
from tallystick.cli.wallet_support.output import report_errors
from tallystick.cli.wallet_support.wallet_factory import WalletOptions, read_password
from tallystick.common.path_checks import path_exists
from tallystick.common.time_formats import format_iso_milliseconds
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.iso.interbank.gateway_descriptor import GatewayDescriptor
from tallystick.wallet.core.display_text import escape_controls

if TYPE_CHECKING:
    from tallystick.deploy.founding.party_folder import KeySigner
    from tallystick.services.iso.commands import GatewayAdmin

T = TypeVar("T")

EXIT_REJECTED: Final = 1
EXIT_PENDING: Final = 3
"""Exit codes of `send`, matching those of `tallystick pay`."""

Config = Annotated[Path, typer.Option("--config", help="Path to the gateway's iso.toml.")]


def run_iso(config: Config, as_json: Json = False) -> None:
    """Run the ISO 20022 gateway until SIGTERM: accept messages, make the payments and send
    responses. Logs are written to standard error as JSON lines.
    """
    BOOKS.require()
    from tallystick.server.process.watchdog import notify_ready
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.service import run_gateway

    def on_ready(address: str) -> None:
        document = {"name": "iso", "folder": str(settings.folder), "address": address}
        http_suffix = f", and at https://{address}/v1/iso20022" if address else ""
        notify_ready()
        print_line(
            as_json,
            document,
            f"iso runs: accepting messages in {settings.folder / 'in'}{http_suffix}",
        )

    settings = load_config(config)
    exit_code = run_gateway(settings, config, on_ready)
    raise typer.Exit(exit_code)


def send_messages(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file of ISO 20022 messages.")],
    config: Config,
) -> None:
    """Submit a file to the running gateway and print the response. Resubmitting the same file never
    pays twice.

    Exit codes: 0 if the payment settled, the recall succeeded or a report was returned, 1 if the
    message was rejected or not accepted, 3 if it is still pending or its funds are blocked. A
    status request exits like its payment. To check a pending message, submit the file again. Only
    RJCT allows a refund: after an admi.002, request the status. If a file has several messages, the
    exit code covers only the printed responses.
    """
    BOOKS.require()
    from tallystick.hub import MessageRefused, StatusUnknown
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.http_client import submit_file

    try:
        response = submit_file(load_config(config), file)
        print_text(response)
    except MessageRefused as error:
        print_text(error.response.xml)
        raise typer.Exit(EXIT_REJECTED) from None
    except (StatusUnknown, CommandError) as error:  # exit code 1 would mean that nothing was paid
        advice = "it is safe to resend the file, which is paid at most once"
        typer.echo(f"error: {error}; {advice}", err=True)
        raise typer.Exit(EXIT_PENDING) from None
    if any(code in response for code in ("<TxSts>RJCT<", "<Conf>RJCR<", "<RjctgPtyRsn>")):
        raise typer.Exit(EXIT_REJECTED)
    # A resend repeats the BLCK that release 0.6.0 stored for blocked funds.
    if any(code in response for code in ("<TxSts>PDNG<", "<Conf>PDCR<", "<TxSts>BLCK<")):
        raise typer.Exit(EXIT_PENDING)


def fetch_messages(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Where to write the messages.")],
    config: Config,
    token: Annotated[Path, typer.Option(help="A file with a token that has the scope outbox.")],
    wait: Annotated[int, typer.Option(min=0, max=30, help="Seconds to wait for a message.")] = 0,
    as_json: Json = False,
) -> None:
    """Move the messages in the running gateway's outbox to FOLDER, and print their paths. The
    command acknowledges the messages, so your payment hub will not receive them.
    """
    BOOKS.require()
    from tallystick.services.iso.config import load_config
    from tallystick.services.iso.http_client import download_outbox

    files = [str(file) for file in download_outbox(load_config(config), token, folder, wait)]
    print_result(as_json, {"files": files}, "\n".join(files) or "the outbox is empty")


GatewayAddress = Annotated[
    str,
    typer.Option(
        metavar="URL",
        help="URL at which other banks' gateways reach this one: https://HOST:PORT (default: "
        "the URL in the current descriptor).",
    ),
]
RootKey = Annotated[
    str | None,
    typer.Option(
        metavar="KEY",
        help="Key of the bank's root account: a keystore file, pkcs11: URI or command. "
        "Defaults to the root keys in the bank's folder, or else the gateway's own key.",
    ),
]


def create_gateway_descriptor(
    config: Config,
    address: GatewayAddress = "",
    add_to: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Add your signature to a descriptor that a colleague created, if the bank "
            "requires several signatures.",
        ),
    ] = None,
    root_key: RootKey = None,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Create the descriptor file that identifies this gateway to other banks, and sign it with your
    bank's root key. The gateway descriptor contains no secrets. The running gateway sends it to
    the banks in the directory.
    """
    _sign_descriptor(config, address, root_key, password_file, as_json, add_to=add_to)


def rotate_gateway_keys(
    config: Config,
    address: GatewayAddress = "",
    root_key: RootKey = None,
    password_file: PasswordFile = None,
    as_json: Json = False,
) -> None:
    """Generate new message keys for the gateway, and sign a descriptor that announces them.

    The old keys are kept to decrypt incoming messages.
    """
    _sign_descriptor(config, address, root_key, password_file, as_json, new_keys=True)


def _sign_descriptor(
    config: Path,
    address: str,
    root_key: str | None,
    password_file: Path | None,
    as_json: bool,
    *,
    new_keys: bool = False,
    add_to: Path | None = None,
) -> None:
    with report_errors(as_json):
        signers = _open_root_keys(config, root_key, password_file)

    async def create_descriptor(admin: "GatewayAdmin") -> tuple[GatewayDescriptor, Path, int]:
        return await admin.create_descriptor(
            address, new_keys=new_keys, add_to=add_to, signers=signers
        )

    descriptor, file, missing_signatures = _run_with_gateway(config, create_descriptor)
    if missing_signatures:
        options = f"--config {quote(str(config))} --add-to {quote(str(file))}"
        lines = [
            *(["Generated new message keys, which are not in use yet."] if new_keys else []),
            f"{file} needs {missing_signatures} more signatures from the bank's root account.",
            f"Ask another key holder to run: tallystick iso descriptor {options} --root-key KEY",
        ]
    elif new_keys:
        lines = [
            f"Rotated the gateway's message keys. {file} announces the new ones.",
            "The running gateway uses them at once, and sends them to the other banks.",
            "Make a new backup, because other banks refuse the keys in an older one.",
        ]
    else:
        lines = [
            f"{file} is the descriptor of bank {descriptor.bank}'s gateway at {descriptor.url}.",
            "The running gateway sends it to the banks in the directory.",
            "They use a new address once the governor has listed it with `bank amend`.",
            "A bank without the directory runs: tallystick iso trust FILE",
        ]
    print_result(
        as_json,
        _descriptor_to_json(descriptor) | {"file": str(file), "missing": missing_signatures},
        *lines,
    )


def _open_root_keys(
    config: Path, root_key: str | None, password_file: Path | None
) -> "Iterable[KeySigner]":
    """Return the named key, or the root keys in the bank's folder. Each is opened when needed."""
    from tallystick.deploy.bank.layout import SETTINGS_FILE
    from tallystick.deploy.founding.party_folder import PartyFolder

    if root_key is not None:
        return [WalletOptions(Path(), keystore=root_key, password_file=password_file).load_signer()]
    folder = config.resolve().parent.parent
    if not path_exists(folder / SETTINGS_FILE):
        return []
    party = PartyFolder.load(folder, password_file, lambda text: read_password(None, prompt=text))
    if not (sources := party.list_present_root_keys()):
        raise CommandError(FAILED, f"{folder} has no root key; name one with --root-key")
    return map(party.open_root_key, sources)


def trust_gateway(
    config: Config,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="[FILE]",
            help="Another bank's gateway descriptor. If omitted, list the trusted gateways.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Trust another bank's gateway, so that this gateway can send messages to it. The descriptor
    must be signed by the root account of the bank that runs the gateway.
    """

    async def trust_or_list(admin: "GatewayAdmin") -> list[tuple[GatewayDescriptor, str]]:
        return await admin.known() if file is None else [await admin.trust_descriptor(file)]

    gateways = _run_with_gateway(config, trust_or_list)
    lines = [
        f"bank {descriptor.bank}, {name}: {descriptor.url}, "
        f"descriptor dated {_format_descriptor_date(descriptor)}"
        for descriptor, name in gateways
    ]
    if file is not None:
        lines = [f"Now trusting {lines[0]}."]
    documents = [_descriptor_to_json(descriptor) | {"name": name} for descriptor, name in gateways]
    print_result(
        as_json, {"cards": documents}, *(lines or ["No other bank's gateway is trusted yet."])
    )


def prove_message(
    config: Config,
    payment: Annotated[str, typer.Argument(help="The payment's id: 64 hex digits or a UETR.")],
    out: Annotated[Path, typer.Option("--out", "-o", help="Output file.")],
    as_json: Json = False,
    rejection: Annotated[
        bool, typer.Option("--rejection", help="Prove instead that your own payment was rejected.")
    ] = False,
) -> None:
    """Write a proof that links a settled payment to its ISO 20022 message. The payer's bank or the
    payee's bank can create the proof, and a third party can check it offline with `tallystick
    receipt verify`.

    The proof file contains the whole message, including names and accounts.
    """
    if rejection:
        _run_with_gateway(config, lambda admin: admin.write_rejection_proof(payment, out))
    else:
        _run_with_gateway(config, lambda admin: admin.write_message_proof(payment, out))
    subject = "rejection" if rejection else "message"
    print_result(
        as_json,
        {"file": str(out)},
        f"Wrote the proof of this payment's {subject} to {out}. Verify it with: tallystick "
        f"receipt verify {out} --genesis GENESIS_FILE",
    )


def trace_payment(
    uetr: Annotated[str, typer.Argument(help="The UETR, or a TxId, end-to-end id or ledger id.")],
    config: Config,
    as_json: Json = False,
) -> None:
    """Print the processing steps of an outgoing or incoming payment, with UTC timestamps.

    The command reads only the bank's database, so it works even if the gateway is stopped. Omits
    screening results.
    """
    traces = _run_with_gateway(config, lambda admin: admin.trace_payments(uetr.strip()))
    if not traces:
        advice = "If its whole file was rejected, it is only in the gateway's log"
        raise CommandError("NOT_FOUND", f"the bank's database has no such payment. {advice}")
    documents, lines = [], []
    for trace in traces:
        message_type, own_uetr, attempt = parse_uetr_id(trace.id) or ("payment", None, 1)
        lines += ["", f"{trace.direction} {message_type} {own_uetr or uetr}, attempt {attempt}"]
        steps = []
        for kind, time_ms, title, detail, *_ in trace.steps:
            time = None if time_ms is None else format_iso_milliseconds(time_ms)
            steps.append({"kind": kind, "time": time, "title": title, "detail": detail})
            lines.append(escape_controls(f"  {time or '':24}  {title}. {detail}").rstrip())
        lines += [f"  Waiting for {trace.waiting_for}."] if trace.waiting_for else []
        parts = {"uetr": own_uetr, "type": message_type, "attempt": attempt}
        documents.append({**trace._asdict(), "id": trace.id.hex(), **parts, "steps": steps})
    print_result(as_json, {"payments": documents}, *lines[1:])


def resolve_message(
    config: Config,
    uetr: Annotated[str, typer.Argument(metavar="[UETR]", help="The payment's UETR.")] = "",
    is_paid: Annotated[
        bool | None,
        typer.Option("--paid/--not-paid", help="Whether the money was paid for this message."),
    ] = None,
    number: Annotated[
        int | None, typer.Option(help="The message's number in the list, if several have the UETR.")
    ] = None,
    as_json: Json = False,
) -> None:
    """List the messages whose status the gateway cannot prove, or record whether one was paid.

    Check the account statement and your payment hub's records first. The gateway then sends the
    final status. A resolution cannot be changed, and is recorded in the bank's access log. A wrong
    --not-paid can make your hub refund a payment that settled under another UETR. It is refused if
    a later attempt may have settled.
    """
    if is_paid is None:
        messages = _run_with_gateway(config, lambda admin: admin.list_unresolved_messages(uetr))
        lines = [
            escape_controls(
                f"{message.number}: {message.type} {message.uetr}, MsgId {message.message_id}, "
                f"EndToEndId {message.end_to_end_id}, received {format_iso_milliseconds(message.received_ms)}"
            )
            for message in messages
        ]
        document = {"messages": [message._asdict() for message in messages]}
        print_result(as_json, document, *(lines or ["No message awaits a resolution."]))
        return
    if not uetr:
        raise typer.BadParameter("--paid and --not-paid require a UETR")
    _run_with_gateway(config, lambda admin: admin.resolve_message(uetr, is_paid, number))
    outcome = "paid" if is_paid else "not paid"
    print_result(as_json, {"uetr": uetr, "paid": is_paid}, f"Recorded the message as {outcome}.")


def _run_with_gateway(config: Path, operation: "Callable[[GatewayAdmin], Awaitable[T]]") -> T:
    """The switches guard only the start, so that a restored older backup can be examined."""
    import asyncio

    from tallystick.services.iso.commands import open_gateway_admin
    from tallystick.services.iso.config import load_unconfirmed_config

    async def run() -> T:
        async with open_gateway_admin(load_unconfirmed_config(config)) as admin:
            return await operation(admin)

    return asyncio.run(run())


def _descriptor_to_json(descriptor: GatewayDescriptor) -> dict[str, object]:
    return {"bank": descriptor.bank, "address": descriptor.url, "made_ms": descriptor.made_ms}


def _format_descriptor_date(descriptor: GatewayDescriptor) -> str:
    return datetime.fromtimestamp(descriptor.made_ms / 1000, UTC).strftime("%Y-%m-%d %H:%MZ")
