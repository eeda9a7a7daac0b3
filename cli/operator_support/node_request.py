"""Helpers for commands that send a request to the running node described by a node.toml."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

from tallystick.cli.operator_support.output import fail
from tallystick.node.config import NodeConfig
from tallystick.wallet.transport.app_token import AppToken


def read_bearer_token(path: Path) -> str:
    """Read a token from a file. If the file is TOML, use its client credentials to obtain a token
    from the identity provider. Exit with an error on failure.
    """
    if path.suffix == ".toml":
        return asyncio.run(AppToken.load(path).current())
    try:
        return path.read_text("utf-8").strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
        fail(f"cannot read token file {path}: {reason}")


def exit_with_node_error(settings: NodeConfig, response: Mapping[str, object]) -> NoReturn:
    """Exit with the node's error, adding a hint on how to get a token if authorization failed."""
    messages = [f"{settings.name} refused: {response.get('code')}: {response.get('detail')}"]
    if response.get("code") in ("FORBIDDEN", "UNAUTHENTICATED"):
        messages.append(
            "pass a token with the required scope to --token. Your bank's identity provider "
            "issues tokens; in a network created by `tallystick network init`, see tokens/ or "
            "run `tallystick network token`"
        )
    fail(*messages)
