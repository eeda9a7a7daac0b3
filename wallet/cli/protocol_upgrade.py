"""`tallystick network level`: who is prepared for the next level of a running network, and the governor's raise.

Exit codes as everywhere (see the package); `ready` ends with 1 while members are missing, and `raise` then sends nothing and ends with 1, too.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer

from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Force, Json, Reader
from tallystick.wallet.cli.output import (
    DONE,
    NO,
    UNREACHABLE,
    fail,
    harmless,
    moment,
    show_json,
    show_table,
    telling,
)
from tallystick.wallet.cli.submission import Sending

if TYPE_CHECKING:
    from tallystick.network.wire.eip712 import Digester
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.signed_transaction import Signed
    from tallystick.wallet.core.upgrade_readiness import Readiness, ReadyAnswer
    from tallystick.wallet.reads.protocol_level import NetworkLevel, NodeLevel

app = typer.Typer(
    no_args_is_help=True,
    help="The level of a running network: what its releases can do together, and the step to the next.",
)

FIRST_TO_SAY = "0.2.0"
"""Older releases do not say which they are."""

Level = Annotated[int, typer.Argument(min=2, max=65_535, help="The next level, such as 2.")]
Given = Annotated[
    list[Path] | None,
    typer.Option(
        "--ready", metavar="FILE", help="What `ready --out` has collected elsewhere; once per file."
    ),
]


@app.command()
@grouped
def show(reader: Reader, json: Json = False) -> None:
    """Which release every node runs, who knows the next level, and what a raise would bring. Exit 5 if no node answers."""

    async def call(wallet: "Wallet") -> "NetworkLevel":
        return await wallet.level()

    with telling(json):
        found = reader.run(call, key=False)
        if json:
            show_json(_document(found))
        else:
            _say(found)
    raise typer.Exit(DONE if any(each.error is None for each in found.nodes) else UNREACHABLE)


@app.command()
@grouped
def ready(
    level: Level,
    given: Given = None,
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", help="Keep what they signed, for `raise --ready`."),
    ] = None,
    force: Force = False,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Have the members' nodes sign that they know a level, for an hour at most. Nothing changes by it. Exit 1 while too few are ready."""

    async def call(wallet: "Wallet") -> "Readiness":
        return await wallet.ready(level, _read(given))

    with telling(json):
        if out is not None:
            check_writable(out, replace=force)
        found = reader.run(call, key=False)
        if out is not None:
            from tallystick.wallet.core.upgrade_readiness import answers_of, to_bytes

            write_output(out, to_bytes(answers_of(found)), replace=force)
        names = _names(reader.wallet(key=False))
        if json:
            show_json(_ready_document(found, names))
        else:
            _say_ready(found, names)
    raise typer.Exit(DONE if found.enough else NO)


@app.command("raise")
@grouped
def raise_(level: Level, given: Given = None, *, sender: Sending) -> None:
    """Raise the network's level, from the next block on and for good. The governor's root account signs.

    Asks the members' nodes first whether they are ready. If too few are, it names them, sends nothing and ends with 1.
    Until its end is known, the signed raise lies in a file raise-….json here: see "Recover from an interrupted protocol upgrade" in docs/operations/upgrade.md.
    """

    async def call(wallet: "Wallet") -> "Outcome":
        from tallystick.wallet.core.outcomes import is_final
        from tallystick.wallet.errors import NotAccepted

        found = await wallet.ready(level, _read(given))
        if not found.enough:
            _too_few(found, _names(wallet), sender.json)
        kept = KeptRaise(level, wallet.digester)
        try:
            outcome = await wallet.raise_level(
                found, id=sender.id, timeout_s=sender.timeout_s, keep=kept.write
            )
        except NotAccepted:
            kept.drop()
            raise
        if is_final(outcome):
            kept.drop()
        return outcome

    sender.send(call)


class KeptRaise:
    """The signed raise in a file, for as long as nobody knows what becomes of it.

    Members that return to an older release may delete it, and be bound to its block all the same: then somebody has to hand it in again.
    """

    def __init__(self, level: int, digester: "Digester") -> None:
        self._level, self._digester = level, digester
        self._file: Path | None = None

    def write(self, signed: "Signed") -> None:
        """Write it under a name of its own. The raise is sent also where that is impossible."""
        from tallystick.network.wire.transactions.codec import decode
        from tallystick.wallet.core import approvals

        file = Path(f"raise-{self._level}-{signed.reference.body_id.hex()[:8]}.json")
        content = approvals.to_bytes(approvals.of_signed(decode(signed.raw), self._digester))
        try:
            write_output(file, content, private=True)
        except OSError as error:
            typer.secho(f"warning: the signed raise is not kept: {error}", fg="yellow", err=True)
        else:
            self._file = file

    def drop(self) -> None:
        """Delete the file: its end is known."""
        if self._file is not None:
            self._file.unlink(missing_ok=True)


def _read(files: list[Path] | None) -> "tuple[ReadyAnswer, ...]":
    from tallystick.wallet.core.upgrade_readiness import FILE_BYTES_MAX, from_bytes
    from tallystick.wallet.transport.network_file import read_bounded

    return tuple(
        each for file in files or () for each in from_bytes(read_bounded(file, FILE_BYTES_MAX))
    )


def _names(wallet: "Wallet") -> dict[int, str]:
    """Members' numbers and names, as the network's files have them."""
    network = wallet.network
    names = {int(member.id): member.name for member in network.genesis.members}
    return names | {each.node: each.name for each in network.endpoints if each.node is not None}


def _too_few(found: "Readiness", names: dict[int, str], json: bool) -> NoReturn:
    from tallystick.wallet.errors import WalletError

    sentence = (
        f"{len(found.ready)} members are ready for level {found.level}, {found.wanted} are needed. "
        f"Nothing was sent. Missing: {'; '.join(_missing(found, names))}"
    )
    hint = "`tallystick network level show` says which release every node runs."
    fail(WalletError(sentence, hint=hint), json, NO)


def _missing(found: "Readiness", names: dict[int, str]) -> list[str]:
    return [
        f"{names.get(member, f'member {member}')}: {why}" for member, why in found.missing.items()
    ]


def _ready_document(found: "Readiness", names: dict[int, str]) -> dict[str, Any]:
    return {
        "level": found.level,
        "meaning": found.meaning.hex(),
        "ready": [names.get(each.member, str(each.member)) for each in found.ready],
        "missing": {names.get(member, str(member)): why for member, why in found.missing.items()},
        "wanted": found.wanted,
        "enough": found.enough,
        "until_ms": found.until_ms,
        "survives": found.survives,
    }


def _say_ready(found: "Readiness", names: dict[int, str]) -> None:
    ready = ", ".join(names.get(each.member, f"member {each.member}") for each in found.ready)
    typer.echo(f"ready for level {found.level}: {ready or 'nobody'}")
    for line in _missing(found, names):
        typer.echo(harmless(f"missing: {line}"))
    if found.enough:
        typer.echo(f"enough for a raise until {moment(found.until_ms)}")
        typer.echo(_failures(found.survives))
    else:
        typer.echo(f"{found.wanted} members are needed for a raise, {len(found.ready)} are ready")


def _document(found: "NetworkLevel") -> dict[str, Any]:
    nodes = [
        {
            "name": each.name,
            "up": each.error is None,
            "release": each.release or None,
            "knows": each.knows,
            "votes": each.votes,
            "error": None if each.error is None else each.error.sentence,
        }
        for each in found.nodes
    ]
    after = found.level + 1
    return {
        "level": found.level,
        "newest": found.newest,
        "nodes": nodes,
        "members": found.members,
        "wanted": found.wanted,
        "survives": found.survives(after),
    }


def _say(found: "NetworkLevel") -> None:
    typer.echo(f"the network is at level {found.level}")
    rows = [(each.name, _release(each), each.knows or "", _part(each)) for each in found.nodes]
    show_table(("node", "release", "knows level", ""), rows)
    for each in found.nodes:
        if each.error is not None:
            typer.echo(harmless(f"{each.name}: {each.error.sentence}"))
    after = found.level + 1
    if found.newest < after:
        typer.echo("no node knows a higher level")
        return
    _say_next(found, after)


def _say_next(found: "NetworkLevel", level: int) -> None:
    """What the next level brings, and what stands in its way."""
    from tallystick.wallet.core.upgrade_readiness import BRINGS

    typer.echo(f"\nlevel {level} brings:")
    for each in BRINGS.get(level, ("this release does not know: see the notes of the newer one",)):
        typer.echo(f"  - {each}")
    knowing = found.knowing(level)
    lacking = [each.name for each in found.nodes if each.error is None and each.knows < level]
    if lacking:
        typer.echo(f"\nwould stop at the raise, until a newer release is installed: {', '.join(lacking)}")  # fmt: skip
    if len(knowing) < found.wanted:
        typer.echo(f"{len(knowing)} of {found.members} members know level {level}, {found.wanted} are needed for a raise")  # fmt: skip
    else:
        typer.echo(f"\n{len(knowing)} of {found.members} members know level {level}, enough for a raise")  # fmt: skip
        typer.echo(_failures(found.survives(level)))
        typer.echo(f"next: tallystick network level raise {level} --as GOVERNOR")


def _failures(survives: int) -> str:
    if not survives:
        return "after it, the network stops as soon as one of them fails"
    return f"after it, the network settles on while {survives} of them {'fails' if survives == 1 else 'fail'}"


def _release(node: "NodeLevel") -> str:
    if node.error is not None:
        return "no answer" if node.error.code == "UNREACHABLE" else "no access"
    return node.release or f"before {FIRST_TO_SAY}"


def _part(node: "NodeLevel") -> str:
    return "" if node.error is not None else "member" if node.votes else "observer"
