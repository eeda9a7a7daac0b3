"""The `tallystick doctor` command."""

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.doctor.findings import Finding, Verdict
from tallystick.cli.options import Json, settings_of
from tallystick.cli.output import print_result

DATA = Path("/var/lib/tallystick")
"""The data directory that is checked when no configuration is given."""
EXIT_CODES = {Verdict.OK: 0, Verdict.MEND: 1, Verdict.LOOK: 3}


def doctor(
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", help="Path to node.toml, to also check the node's files and peers."
        ),
    ] = None,
    as_json: Json = False,
    network: Annotated[
        Path | None,
        typer.Option(
            "--network", help="Path to network.json, to also check that every bank has books."
        ),
    ] = None,
    bank: Annotated[
        str,
        typer.Option(
            "--as",
            help="Also check that this bank has replaced its root account's public seed, using "
            "its token from the network directory.",
        ),
    ] = "",
    token_file: Annotated[
        Path | None,
        typer.Option("--token-file", help="Like --as, with the bank's token from this file."),
    ] = None,
) -> None:
    """Check whether this machine is ready to run a node, and suggest a fix for each problem.

    Changes nothing. Exit codes: 0 if all checks passed, 3 if there are warnings (marked `look`), 1
    if there are problems to fix (marked `mend`).
    """
    findings = list(_findings(config, as_json))
    if network is not None:
        from tallystick.cli.doctor.books_shards import diagnose_shards

        findings.append(diagnose_shards(network))
    if bank or token_file is not None:
        from tallystick.cli.doctor.account_seeds import diagnose_seeds

        network = network or Path("network.json")
        folder = network if network.is_dir() else network.parent
        findings += diagnose_seeds(network, token_file or folder / "tokens" / f"{bank}.jwt")
    elif network is not None or config is not None:
        typer.echo("Pass --as or --token-file to also check your root account's seed.", err=True)
    worst = max(finding.verdict for finding in findings)
    document = {
        "verdict": worst.name.lower(),
        "findings": [
            {"about": each.about, "verdict": each.verdict.name.lower(), "says": each.says, "do": each.do}
            for each in findings
        ],
    }  # fmt: skip
    print_result(as_json, document, *map(_line, findings))
    raise typer.Exit(EXIT_CODES[worst])


def _findings(config: Path | None, as_json: bool) -> Iterator[Finding]:
    from tallystick.cli.doctor.clock import diagnose_clock
    from tallystick.cli.doctor.disk import diagnose_disk
    from tallystick.cli.doctor.node_files import diagnose_node, precision_ms_of
    from tallystick.cli.doctor.system_resources import diagnose_machine
    from tallystick.cli.doctor.versions import diagnose_software

    settings = None if config is None else settings_of(config, as_json, files=False)
    yield from diagnose_software()
    yield from diagnose_machine()
    if settings is None:
        yield diagnose_clock()
        yield from diagnose_disk(DATA)
        return
    yield diagnose_clock(precision_ms=precision_ms_of(settings))
    yield from diagnose_disk(settings.data.resolve())
    yield from diagnose_node(settings)


def _line(finding: Finding) -> str:
    advice = f"  →  {finding.do}" if finding.do else ""
    return f"{finding.verdict.name.lower():<5} {finding.about}: {finding.says}{advice}"
