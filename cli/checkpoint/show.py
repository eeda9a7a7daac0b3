"""The `tallystick checkpoint show` command, which fetches a verifiable checkpoint from a running
node.
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.operator_support.options import Config, Json, load_node_settings
from tallystick.cli.operator_support.output import print_result, print_text
from tallystick.common.atomic_files import check_writable, write_output


def show_checkpoint(
    config: Config,
    token: Annotated[Path, typer.Option(help="File with an access token of any scope.")],
    height: Annotated[
        int | None, typer.Option(min=0, help="Block height (default: the latest checkpoint).")
    ] = None,
    note: Annotated[
        bool, typer.Option("--note", help="Output a signed note, which log witnesses can cosign.")
    ] = False,
    out: Annotated[
        Path | None, typer.Option("--out", "-o", help="Write the checkpoint to this file.")
    ] = None,
    as_json: Json = False,
) -> None:
    """Fetch a checkpoint from a running node. Verify the checkpoint with `tallystick checkpoint
    verify`."""
    from tallystick.node.maintenance.node_client import NodeClient

    settings = load_node_settings(config)
    path = "/v1/checkpoints/" + ("latest" if height is None else str(height))
    if note:
        path += "?form=note"
    if out is not None:
        check_writable(out)
    checkpoint = NodeClient.from_settings(settings, token.read_text().strip()).read(path)
    if out is None:
        print_text(checkpoint.decode().removesuffix("\n"))
    else:
        write_output(out, checkpoint)
        print_result(as_json, {"file": str(out)}, f"saved to {out}")
