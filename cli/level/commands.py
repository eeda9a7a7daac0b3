"""The `tallystick network level` commands, which show and upgrade the protocol level of a running
network.

The usual exit codes apply. In addition, `ready` and `raise` exit with 1 if too few validators are
ready, and `raise` then does not send the upgrade.
"""

from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.cli.controls.reports import build_gap_closing_file
from tallystick.cli.level.outdated_clients import (
    build_clients_document,
    describe_clients,
    warn_of_outdated_clients,
)
from tallystick.cli.wallet_support.option_groups import expand_option_groups
from tallystick.cli.wallet_support.options import Force, Json, Reader
from tallystick.cli.wallet_support.outcome_output import (
    build_outcome_document,
    exit_code_for_outcome,
    show_outcome,
)
from tallystick.cli.wallet_support.output import (
    EXIT_OK,
    EXIT_REJECTED,
    EXIT_UNREACHABLE,
    escape_controls,
    exit_with_error,
    format_timestamp,
    report_errors,
    show_json,
    show_table,
)
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.submission import Sender, Sending
from tallystick.common.atomic_files import check_writable, write_output
from tallystick.wallet.errors import NotTaken, WalletError

if TYPE_CHECKING:
    from tallystick.network.wire.eip712 import Digester
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.signed_transaction import Signed
    from tallystick.wallet.core.upgrade_readiness import Readiness, ReadyAnswer
    from tallystick.wallet.reads.outdated_clients import OutdatedClients
    from tallystick.wallet.reads.protocol_level import NetworkLevel, NodeLevel

app = typer.Typer(
    no_args_is_help=True,
    help="Show and upgrade the network's protocol level.",
)

FIRST_RELEASE_WITH_VERSION = "0.2.0"
"""The first release whose nodes report their version."""

Level = Annotated[
    int, typer.Argument(min=2, max=65_535, help="The next protocol level, such as 2.")
]
ReadyFiles = Annotated[
    list[Path] | None,
    typer.Option(
        "--ready",
        metavar="FILE",
        help="File of readiness signatures collected elsewhere with `ready --out`. May be repeated.",
    ),
]


@app.command()
@expand_option_groups
def show(reader: Reader, json: Json = False) -> None:
    """Show the protocol level and each node's release.

    Also shows which nodes support the next protocol level, and which features that level adds.
    Exits with 5 if no node responds.
    """

    async def fetch_level(wallet: "Wallet") -> "NetworkLevel":
        return await wallet.level()

    with report_errors(json):
        network = reader.run(fetch_level, key=False)
        if json:
            show_json(_build_level_document(network))
        else:
            _print_level(network)
    raise typer.Exit(
        EXIT_OK if any(node.error is None for node in network.nodes) else EXIT_UNREACHABLE
    )


@app.command()
@expand_option_groups
def ready(
    level: Level,
    given: ReadyFiles = None,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out", "-o", help="Save the readiness signatures, for use with `raise --ready`."
        ),
    ] = None,
    force: Force = False,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """Check whether the validators are ready for a protocol level.

    Each validator signs a statement that it supports the level, valid for at most one hour. The
    network is not changed. Exits with 1 if too few validators are ready.
    """

    async def fetch_readiness(wallet: "Wallet") -> "Readiness":
        return await wallet.collect_readiness(level, _read_readiness_files(given))

    with report_errors(json):
        if out is not None:
            check_writable(out, replace=force)
        readiness = reader.run(fetch_readiness, key=False)
        if out is not None:
            from tallystick.wallet.core.upgrade_readiness import (
                encode_readiness_file,
                to_ready_answers,
            )

            write_output(out, encode_readiness_file(to_ready_answers(readiness)), replace=force)
        names = _get_validator_names(reader.create_wallet(key=False))
        if json:
            show_json(_build_readiness_document(readiness, names))
        else:
            _print_readiness(readiness, names)
    raise typer.Exit(EXIT_OK if readiness.enough else EXIT_REJECTED)


@app.command()
@expand_option_groups
def clients(
    level: Annotated[
        int | None,
        typer.Argument(min=2, max=65_535, help="A protocol level. Defaults to the latest."),
    ] = None,
    *,
    reader: Reader,
    json: Json = False,
) -> None:
    """List the recent clients that state an older protocol level, or none.

    Queries every node and books instance for the last seven days, or the time since it started. A
    bank sees only its own clients, and the governor sees all. Exits with 1 if there are any, and
    with 5 if no server lists its clients.
    """
    from tallystick.network.wire.client_level import CLIENT_LEVEL

    async def fetch_outdated_clients(wallet: "Wallet") -> "OutdatedClients":
        return await wallet.list_outdated_clients(level or CLIENT_LEVEL)

    with report_errors(json):
        report = reader.run(fetch_outdated_clients, key=False)
        genesis = reader.create_wallet(key=False).network.genesis
        if json:
            show_json(build_clients_document(report, genesis))
        else:
            typer.echo("\n".join(describe_clients(report, genesis)))
    if report.since_ms is None:
        raise typer.Exit(EXIT_UNREACHABLE)
    raise typer.Exit(EXIT_REJECTED if report.clients else EXIT_OK)


@app.command("raise")
@expand_option_groups
def raise_(
    level: Annotated[
        int | None, typer.Argument(min=2, max=65_535, help="The next protocol level, such as 2.")
    ] = None,
    latest: Annotated[
        bool, typer.Option("--latest", help="Perform every missing upgrade, one level at a time.")
    ] = False,
    given: ReadyFiles = None,
    *,
    sender: Sending,
) -> None:
    """Upgrade the network to the next or the latest protocol level.

    The governor's root account must sign. An upgrade applies from the next block and cannot be
    undone. If too few validators are ready for a level, the command lists the missing ones and
    exits with 1 without sending that upgrade.

    The command first warns about recent clients that may not understand the new level, but does
    not stop for them. Run `network level clients` beforehand to see the same list.

    With `--latest`, the command exits with 0 if the network is already at the latest level. If you
    combine `--latest` with `--approvals`, the command prepares only the upgrade to the next level.
    Run the command again after that upgrade has settled.

    The command keeps each signed upgrade transaction in a file `raise-….json` in the current
    directory until the transaction's outcome is known. See docs/operations/upgrade.md.
    """
    if latest == (level is not None):
        raise typer.BadParameter("specify either LEVEL or --latest")

    async def upgrade_network(wallet: "Wallet") -> "Outcome":
        if level is None:
            raise typer.Exit(await _upgrade_to_latest(wallet, _read_readiness_files(given), sender))
        answers = _read_readiness_files(given)
        await warn_of_outdated_clients(wallet, level)
        try:
            return await _send_upgrade(wallet, level, answers, sender.id, sender.timeout_s)
        except ValidatorsNotReady as error:
            exit_with_error(error, sender.json, EXIT_REJECTED)

    sender.send(upgrade_network)


class ValidatorsNotReady(WalletError):
    """Raised when too few validators have confirmed that they support the target protocol level of
    an upgrade.
    """


async def _send_upgrade(
    wallet: "Wallet",
    level: int,
    answers: "Sequence[ReadyAnswer]",
    id_: str,
    timeout_s: float | None,
) -> "Outcome":
    """Collect readiness signatures for `level`, send the upgrade and return its outcome."""
    from tallystick.wallet.core.outcomes import is_final

    readiness = await wallet.collect_readiness(level, answers)
    if not readiness.enough:
        raise _not_ready_error(readiness, _get_validator_names(wallet))
    pending_file = PendingUpgradeFile(level, wallet.digester)
    try:
        outcome = await wallet.raise_level(
            readiness, id=id_, timeout_s=timeout_s, keep=pending_file.write
        )
    except NotTaken:
        pending_file.delete()
        raise
    if is_final(outcome):
        pending_file.delete()
    if outcome:
        await report_next_steps(wallet, level)
    return outcome


async def report_next_steps(wallet: "Wallet", level: int) -> None:
    """Print to stderr what remains to be done after the upgrade to `level` has settled."""
    from tallystick.wallet._api.governance import CONTROLS_LEVEL
    from tallystick.wallet.core.upgrade_readiness import REPLACE_SEED_COMMAND, SEEDS_LEVEL

    if level == CONTROLS_LEVEL:
        await _report_avoidable_rules(wallet)
    elif level == SEEDS_LEVEL:
        typer.echo(
            "Each bank must now replace its root account's seed, which is in the genesis file. "
            "Until then, other banks can work out that account's balances and daily totals. Ask "
            f"each bank to run: {REPLACE_SEED_COMMAND.format(bank='BANK')}",
            err=True,
        )


async def _report_avoidable_rules(wallet: "Wallet") -> None:
    """Print the change file that closes the gaps of older rules, if there are any."""
    try:
        text = await build_gap_closing_file(wallet)
    except WalletError:  # The upgrade has settled, so this must not fail the command.
        text = "Run `tallystick controls gaps` to list the rules that a plain transfer avoids.\n"
    typer.echo(text, nl=False, err=True)


async def _upgrade_to_latest(
    wallet: "Wallet", answers: "Sequence[ReadyAnswer]", sender: Sender
) -> int:
    """Upgrade the network one protocol level at a time until it reaches the latest level. Print
    each outcome and return the exit code.

    Stops at the first upgrade that does not settle.
    """
    current, latest = await _fetch_level_range(wallet)
    upgrades: list[dict[str, Any]] = []
    report = {"level": current, "latest": latest, "upgrades": upgrades}
    exit_code = EXIT_OK
    if current == latest and not sender.json:
        typer.echo(f"the network is already at the latest protocol level ({latest})")
    if current < latest:
        await warn_of_outdated_clients(wallet, latest)
    if current < latest and sender.who.approvals is not None:
        # Validators sign readiness only for the next level, so later upgrades cannot be prepared.
        next_step = "; run this command again after it has settled" if current + 1 < latest else ""
        typer.echo(f"preparing the upgrade to level {current + 1} of {latest}{next_step}", err=True)
    for level in range(current + 1, latest + 1):
        # An id is valid for one transaction. Deriving it keeps reruns with --id idempotent.
        id_ = sha256(f"{sender.id}/level-{level}".encode()).hexdigest()
        try:
            outcome = await _send_upgrade(wallet, level, answers, id_, sender.timeout_s)
        except WalletError as error:
            exit_with_error(
                error,
                sender.json,
                EXIT_REJECTED if isinstance(error, ValidatorsNotReady) else None,
                report,
            )
        exit_code = exit_code_for_outcome(outcome)
        document = build_outcome_document(outcome, wallet.terms)
        upgrades.append({"level": level} | document)
        if not sender.json:
            typer.echo(f"upgrade to level {level}: ", nl=False)
            show_outcome(outcome, wallet.terms, json=False)
        if exit_code != EXIT_OK:
            break
        report["level"] = level
    SENT_RECORD.end(exit_code)
    if sender.json:
        show_json(report)
    elif upgrades:
        typer.echo(f"the network is now at the latest protocol level ({latest})")
    return exit_code


async def _fetch_level_range(wallet: "Wallet") -> tuple[int, int]:
    """Return the network's current protocol level and the latest one, which is the highest that
    this release or any node supports.
    """
    from tallystick.wallet.core.upgrade_readiness import LEVEL_FEATURES

    network = await wallet.level()
    errors = [node.error for node in network.nodes if node.error is not None]
    if len(errors) == len(network.nodes):
        raise errors[0]
    return network.level, max(network.level, network.newest, *LEVEL_FEATURES)


class PendingUpgradeFile:
    """A file that holds the signed upgrade transaction until its outcome is known.

    A validator that is downgraded to an older release may delete the transaction while still being
    bound to its block. The operator must then resubmit it from this file.
    """

    def __init__(self, level: int, digester: "Digester") -> None:
        self._level, self._digester = level, digester
        self._file: Path | None = None

    def write(self, signed: "Signed") -> None:
        """Save the signed upgrade under a unique file name. On failure, print a warning and let the
        upgrade proceed.
        """
        from tallystick.network.wire.transactions.codec import decode
        from tallystick.wallet.core import approvals

        file = Path(f"raise-{self._level}-{signed.reference.body_id.hex()[:8]}.json")
        content = approvals.to_bytes(
            approvals.from_signed_transaction(decode(signed.raw), self._digester)
        )
        try:
            write_output(file, content, private=True)
        except OSError as error:
            typer.secho(
                f"warning: could not save the signed upgrade: {error}", fg="yellow", err=True
            )
        else:
            self._file = file

    def delete(self) -> None:
        """Delete the file. Call this once the outcome is known."""
        if self._file is not None:
            self._file.unlink(missing_ok=True)


def _read_readiness_files(files: list[Path] | None) -> "tuple[ReadyAnswer, ...]":
    from tallystick.wallet.core.upgrade_readiness import FILE_BYTES_MAX, decode_readiness_file
    from tallystick.wallet.transport.network_file import read_bounded

    return tuple(
        answer
        for file in files or ()
        for answer in decode_readiness_file(read_bounded(file, FILE_BYTES_MAX))
    )


def _get_validator_names(wallet: "Wallet") -> dict[int, str]:
    """Return the validators' names by id, from the genesis document and the network file."""
    network = wallet.network
    names = {int(member.id): member.name for member in network.genesis.members}
    return names | {
        endpoint.node: endpoint.name for endpoint in network.endpoints if endpoint.node is not None
    }


def _not_ready_error(readiness: "Readiness", names: dict[int, str]) -> ValidatorsNotReady:
    message = (
        f"only {len(readiness.ready)} of the required {readiness.wanted} validators are ready for "
        f"level {readiness.level}, so this upgrade was not sent. Missing: "
        f"{'; '.join(_describe_missing(readiness, names))}"
    )
    hint = "Run `tallystick network level show` to see each node's release."
    return ValidatorsNotReady(message, hint=hint)


def _describe_missing(readiness: "Readiness", names: dict[int, str]) -> list[str]:
    return [
        f"{names.get(member, f'member {member}')}: {reason}"
        for member, reason in readiness.missing.items()
    ]


def _build_readiness_document(readiness: "Readiness", names: dict[int, str]) -> dict[str, Any]:
    return {
        "level": readiness.level,
        "meaning": readiness.meaning.hex(),
        "ready": [names.get(answer.member, str(answer.member)) for answer in readiness.ready],
        "missing": {
            names.get(member, str(member)): reason for member, reason in readiness.missing.items()
        },
        "wanted": readiness.wanted,
        "enough": readiness.enough,
        "until_ms": readiness.until_ms,
        "survives": readiness.survives,
    }


def _print_readiness(readiness: "Readiness", names: dict[int, str]) -> None:
    ready = ", ".join(
        names.get(answer.member, f"member {answer.member}") for answer in readiness.ready
    )
    typer.echo(f"ready for level {readiness.level}: {ready or 'none'}")
    for line in _describe_missing(readiness, names):
        typer.echo(escape_controls(f"missing: {line}"))
    if readiness.enough:
        typer.echo(
            "enough validators are ready; their signatures are valid until "
            f"{format_timestamp(readiness.until_ms)}"
        )
        typer.echo(_describe_fault_tolerance(readiness.survives))
    else:
        typer.echo(
            f"the upgrade requires {readiness.wanted} validators, but only {len(readiness.ready)} are ready"
        )


def _build_level_document(network: "NetworkLevel") -> dict[str, Any]:
    nodes = [
        {
            "name": node.name,
            "up": node.error is None,
            "release": node.release or None,
            "knows": node.knows,
            "votes": node.votes,
            "error": None if node.error is None else node.error.sentence,
        }
        for node in network.nodes
    ]
    next_level = network.level + 1
    return {
        "level": network.level,
        "newest": network.newest,
        "nodes": nodes,
        "members": network.members,
        "wanted": network.wanted,
        "survives": network.survives(next_level),
    }


def _print_level(network: "NetworkLevel") -> None:
    typer.echo(f"the network is at level {network.level}")
    rows = [
        (node.name, _format_release(node), node.knows or "", _format_role(node))
        for node in network.nodes
    ]
    show_table(("node", "release", "max level", ""), rows)
    for node in network.nodes:
        if node.error is not None:
            typer.echo(escape_controls(f"{node.name}: {node.error.sentence}"))
    next_level = network.level + 1
    if network.newest < next_level:
        typer.echo("no node supports a higher level")
        return
    _print_next_level(network, next_level)


def _print_next_level(network: "NetworkLevel", level: int) -> None:
    """Print the features that a protocol level adds, and whether enough validators support it for
    an upgrade.
    """
    from tallystick.wallet.core.upgrade_readiness import LEVEL_FEATURES

    typer.echo(f"\nlevel {level} adds:")
    for feature in LEVEL_FEATURES.get(
        level, ("unknown to this release; see the release notes of the newer one",)
    ):
        typer.echo(f"  - {feature}")
    supporting = network.knowing(level)
    outdated = [node.name for node in network.nodes if node.error is None and node.knows < level]
    if outdated:
        typer.echo(
            "\nthese nodes would stop at the upgrade until a newer release is installed: "
            f"{', '.join(outdated)}"
        )
    if len(supporting) < network.wanted:
        typer.echo(
            f"{len(supporting)} of {network.members} validators support level {level}; the upgrade "
            f"requires {network.wanted}"
        )
    else:
        typer.echo(
            f"\n{len(supporting)} of {network.members} validators support level {level}, enough to "
            "upgrade"
        )
        typer.echo(_describe_fault_tolerance(network.survives(level)))
        typer.echo("next: tallystick network level raise --latest --as GOVERNOR")


def _describe_fault_tolerance(tolerated: int) -> str:
    if not tolerated:
        return "after the upgrade, the network stops if any of them fails"
    return (
        f"after the upgrade, the network keeps settling if {tolerated} of them "
        f"{'fails' if tolerated == 1 else 'fail'}"
    )


def _format_release(node: "NodeLevel") -> str:
    if node.error is not None:
        return "no answer" if node.error.code == "UNREACHABLE" else "no access"
    return node.release or f"before {FIRST_RELEASE_WITH_VERSION}"


def _format_role(node: "NodeLevel") -> str:
    return "" if node.error is not None else "member" if node.votes else "observer"
