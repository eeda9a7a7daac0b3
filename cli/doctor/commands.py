"""The `tallystick doctor` command."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Json, load_node_settings
from tallystick.cli.operator_support.output import print_result
from tallystick.deploy.doctor.diagnosis import diagnose_site
from tallystick.deploy.doctor.findings import Finding, Verdict

EXIT_CODES = {Verdict.OK: 0, Verdict.ERROR: 1, Verdict.WARNING: 3}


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
            help="Also check this bank's status, its root account's seed and any pending recovery "
            "of its root keys, using its token from the network directory. On a confidential "
            "network, also check that no server exposes other banks' data to this bank.",
        ),
    ] = "",
    token_file: Annotated[
        Path | None,
        typer.Option("--token-file", help="Like --as, with the bank's token from this file."),
    ] = None,
) -> None:
    """Start a diagnosis: check this machine, your node and your bank, and suggest fixes.

    The command is read-only. Exit codes: 0 if all checks passed, 3 if there are warnings, 1 if
    there are errors.

    If it finds no cause, run `bank check` for your bank's services, `node check` for a node that
    does not start, or `why-stalled` for payments that do not settle.
    """
    settings = None if config is None else load_node_settings(config, files=False)
    findings = diagnose_site(settings, network, bank, token_file)
    if (network or config) and not (bank or token_file):
        typer.echo(
            "Pass --as or --token-file to also check your root account's seed and keys.", err=True
        )
    worst_severity = max(finding.severity for finding in findings)
    document = {
        "severity": worst_severity.name.lower(),
        "findings": [
            {
                "about": finding.subject,
                "severity": finding.severity.name.lower(),
                "says": finding.message,
                "do": finding.remedy,
            }
            for finding in findings
        ],
    }
    print_result(as_json, document, *map(_format_finding, findings))
    raise typer.Exit(EXIT_CODES[worst_severity])


def _format_finding(finding: Finding) -> str:
    advice = f"  →  {finding.remedy}" if finding.remedy else ""
    return f"{finding.severity.name.lower():<7} {finding.subject}: {finding.message}{advice}"
