"""The `tallystick doctor` command."""

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Json, load_node_settings
from tallystick.cli.operator_support.output import print_result
from tallystick.deploy.doctor.account_seeds import diagnose_seeds
from tallystick.deploy.doctor.books_shards import diagnose_shards
from tallystick.deploy.doctor.clock import diagnose_clock
from tallystick.deploy.doctor.confidentiality import diagnose_bank_access, diagnose_node_access
from tallystick.deploy.doctor.disk import diagnose_disk
from tallystick.deploy.doctor.findings import Finding, Verdict
from tallystick.deploy.doctor.id_history import diagnose_id_history
from tallystick.deploy.doctor.node_files import diagnose_node, read_max_clock_skew_ms
from tallystick.deploy.doctor.system_resources import diagnose_machine
from tallystick.deploy.doctor.versions import diagnose_software

DEFAULT_DATA_DIR = Path("/var/lib/tallystick")
"""The data directory that is checked when no configuration is given."""
EXIT_CODES = {Verdict.OK: 0, Verdict.ERROR: 1, Verdict.WARNING: 3}
EARLIER_SEVERITY_NAMES = {Verdict.OK: "ok", Verdict.ERROR: "mend", Verdict.WARNING: "look"}
"""The values of `verdict`, which the JSON output keeps alongside `severity`."""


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
    findings = list(_collect_findings(config))
    network_path = network or Path("network.json")
    if bank and token_file is None:
        folder = network_path if network_path.is_dir() else network_path.parent
        token_file = folder / "tokens" / f"{bank}.jwt"
    if network is not None:
        findings.append(diagnose_shards(network, token_file))
    if token_file is not None:
        findings += diagnose_seeds(network_path, token_file)
        findings.append(diagnose_id_history(network_path, token_file))
        findings += diagnose_bank_access(network_path, token_file)
    elif network is not None or config is not None:
        typer.echo(
            "Pass --as or --token-file to also check your root account's seed and keys.", err=True
        )
    worst_severity = max(finding.severity for finding in findings)
    document = {
        "severity": worst_severity.name.lower(),
        "verdict": EARLIER_SEVERITY_NAMES[worst_severity],
        "findings": [
            {
                "about": finding.subject,
                "severity": finding.severity.name.lower(),
                "verdict": EARLIER_SEVERITY_NAMES[finding.severity],
                "says": finding.message,
                "do": finding.remedy,
            }
            for finding in findings
        ],
    }
    print_result(as_json, document, *map(_format_finding, findings))
    raise typer.Exit(EXIT_CODES[worst_severity])


def _collect_findings(config: Path | None) -> Iterator[Finding]:
    settings = None if config is None else load_node_settings(config, files=False)
    yield from diagnose_software()
    yield from diagnose_machine()
    if settings is None:
        yield diagnose_clock()
        yield from diagnose_disk(DEFAULT_DATA_DIR)
        return
    yield diagnose_clock(precision_ms=read_max_clock_skew_ms(settings))
    yield from diagnose_disk(settings.data.resolve())
    yield from diagnose_node(settings)
    yield from diagnose_node_access(settings)


def _format_finding(finding: Finding) -> str:
    advice = f"  →  {finding.remedy}" if finding.remedy else ""
    return f"{finding.severity.name.lower():<7} {finding.subject}: {finding.message}{advice}"
