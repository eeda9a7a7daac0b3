"""Runs the commands that export and audit tiles."""

from pathlib import Path

from tests.security.real_node import RealNetwork
from tests.unit.cli.checkpoint_network import run_cli, write_client_config


def run_export(node: RealNetwork, folder: Path, *extra_args: object) -> tuple[int, str]:
    token = node.folder / "tokens" / "regulator.jwt"
    return run_cli(
        "ledger",
        "export",
        "--config",
        write_client_config(node),
        "--token",
        token,
        "--tiles",
        folder,
        *extra_args,
    )


def run_audit(node: RealNetwork, source: object, *extra_args: object) -> tuple[int, str]:
    return run_cli(
        "checkpoint", "audit", source, "--genesis", node.folder / "genesis.json", *extra_args
    )
