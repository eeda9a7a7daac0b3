"""`tallystick record`: fetch one record of the certified state, or the proof that there is none, and verify such a file offline."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.cli.governance_history import changes
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import GENESIS_HERE, Force, GenesisFile, Json, Out, Reader
from tallystick.wallet.cli.output import fail, harmless, show_json, telling
from tallystick.wallet.cli.verification_output import check_documents, show_checks
from tallystick.wallet.cli.wallet_factory import genesis_at

if TYPE_CHECKING:
    from tallystick.network.proofs.state_records import ProvenRecord
    from tallystick.network.wire.genesis import Genesis
    from tallystick.wallet.client import Wallet

FIELDS = {
    b"account": (
        "participant", "serial", "tier", "threshold", "keys", "balances", "sent",
        "holds_begun", "holds_ended",
    ),
    b"asset": ("exponent", "issuer", "supply_cap_minor", "supply_minor"),
    b"assets": ("added",),
    b"role": ("holder", "after_ms", "since_height", "account", "id"),
    b"tier": ("tier", "since_height", "account", "id"),
    b"members": ("epoch", "governor", "members", "spares", "retired", "checkpoint_keys"),
}  # fmt: skip
"""What the fields of a record of format 1 or 2 are called, after that number; by the first word of its key."""

ENTRIES = {
    "balances": ("asset", "minor"),
    "sent": ("asset", "by_hour"),
    "members": ("id", "name", "participant", "vote_key", "tls_key_hash"),
    "spares": ("id", "participant"),
    "retired": ("id", "vote_key", "tls_key_hash"),
}
"""The same of each entry in a field that is a list of them."""

app = typer.Typer(no_args_is_help=True, help="Records: what an account, an asset or the rules are, proven.")  # fmt: skip
app.command()(changes)


@app.command()
@grouped
def show(
    record: Annotated[
        str,
        typer.Argument(
            help="account/ and 40 hex digits, asset/USD, role/compliance, rules or members."
        ),
    ],
    out: Out = None,
    force: Force = False,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Fetch a record with its proof, verify it, and say what it holds, or that there is none."""

    async def call(wallet: "Wallet") -> "tuple[ProvenRecord, Genesis]":
        return await wallet.record(record), wallet.network.genesis

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        found, genesis = reader.run(call, key=False)
        if out is not None:
            from tallystick.network.proofs.state_records import record_to_bytes

            write_output(out, record_to_bytes(found), replace=force)
        if json:
            show_json(_document(found))
        else:
            _say(found, genesis)


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="What `record show --out` kept.")],
    genesis: GenesisFile = GENESIS_HERE,
    json: Json = False,
) -> None:
    """Check a record, or that there was none, against the genesis file alone, without a network.

    Exit codes: 0 genuine, 1 not genuine or not readable.
    """
    from tallystick.network.proofs.state_records import record_from_bytes, verify_record
    from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
    from tallystick.network.wire.errors import Refused
    from tallystick.wallet.cli.proof_files import read_proof
    from tallystick.wallet.errors import Untrusted

    with telling(json):
        trusted = genesis_at(genesis)
        try:
            record = record_from_bytes(read_proof(file))
        except Refused as refused:
            hint = "Not a record, or it was changed: fetch it again with `tallystick record show --out`."
            error = Untrusted(f"{file} cannot be read as a record: {refused.detail}", hint=hint)
            fail(error, json, EXIT_NOT_VERIFIED)
        verdict = verify_record(record, trusted)
        if json:
            checks = check_documents(verdict.checks)
            document = _document(record) if verdict.ok else {}
            show_json({"verified": verdict.ok, "checks": checks} | document)
        else:
            show_checks(verdict.checks)
            typer.echo("VERIFIED" if verdict.ok else "NOT VERIFIED: this file proves nothing.")
            if verdict.ok:
                _say(record, trusted)
    raise typer.Exit(verdict.exit_code)


def _document(record: "ProvenRecord") -> dict[str, Any]:
    """Of a verified record: its fields in the order of docs/reference/wire-formats.md, section 5, bytes as hex."""
    import msgspec

    header = record.block.header
    fields = None if record.value is None else _plain(msgspec.msgpack.decode(record.value))
    return {
        "key": record.key.hex(),
        "exists": record.value is not None,
        "fields": fields,
        "height": header.height,
        "time_ms": header.time_ms,
    }


def _plain(value: Any) -> Any:
    if isinstance(value, list):
        return [_plain(each) for each in value]
    return value.hex() if isinstance(value, bytes) else value


def _say(record: "ProvenRecord", genesis: "Genesis") -> None:
    document = _document(record)
    place = f"after block {document['height']}"
    if not document["exists"]:
        typer.echo(f"{place}: there is no such record")
        return
    if record.key == b"rules":
        from tallystick.wallet.cli.limits_table import show_limits

        show_limits(record, genesis)
        return
    typer.echo(f"{place}:")
    format_, *fields = document["fields"]
    names = FIELDS.get(bytes.fromhex(document["key"]).split(b"/")[0]) if format_ in (1, 2) else None
    if names is None:
        typer.echo(f"  {harmless(document['fields'])}")  # this release has no names for it
        return
    for name, field in _labelled(names, fields):
        if name not in ENTRIES:
            typer.echo(f"  {name}: {harmless(field)}")
            continue
        typer.echo(f"  {name}:{'' if field else ' none'}")
        for entry in field:
            said = _labelled(ENTRIES[name], entry)
            typer.echo("    " + ", ".join(f"{part} {harmless(value)}" for part, value in said))


def _labelled(names: Sequence[str], values: Sequence[Any]) -> list[tuple[str, Any]]:
    """Pair values with their names. Trailing fields are optional, and later releases add more."""
    return [
        (names[index] if index < len(names) else f"field {index + 1}", value)
        for index, value in enumerate(values)
    ]
