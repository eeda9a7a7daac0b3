"""The commands `tallystick network renew-certificate`, `rotate-issuer` and `revoke-token`."""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.founding.options import Folder, exit_on_error
from tallystick.cli.operator_support.options import Json
from tallystick.cli.operator_support.output import print_result
from tallystick.deploy.bank.issuer_rotation import rotate_token_issuer
from tallystick.deploy.site.certificates import renew_certificates
from tallystick.deploy.site.revocation import revoke_access_token
from tallystick.network.transport.tls import VALID_DAYS


def renew_certificate(
    folder: Annotated[
        Path, typer.Option(help="Your party's folder, or the one with node.toml or books.toml.")
    ],
    certificate: Annotated[
        Path | None,
        typer.Option(help="Install this certificate, which your CA issued for one server's key."),
    ] = None,
    days: Annotated[int, typer.Option(min=2, max=36_500, help="Validity in days.")] = VALID_DAYS,
    host: Annotated[
        list[str] | None,
        typer.Option(help="Add this name or address, such as a load balancer's. Can be repeated."),
    ] = None,
    as_json: Json = False,
) -> None:
    """Renew the TLS certificates of your node, books service and gateway while they run.

    The keys stay the same, so no other party has to act.
    """
    if host and certificate:
        raise typer.BadParameter(
            "only your CA can add a name to --certificate", param_hint="--host"
        )
    with exit_on_error():
        files = [str(path) for path in renew_certificates(folder, certificate, days, host or ())]
    print_result(
        as_json,
        {"certificates": files},
        f"Renewed {' and '.join(files)}. Running servers switch within seconds.",
        "Copy the files to clients that trust them instead of the keys, such as your payment hub.",
        "Reload each load balancer that verifies them, or it considers the servers down.",
    )


def rotate_issuer(
    folder: Folder,
    grace_hours: Annotated[
        int,
        typer.Option(
            min=0, max=8_760, help="How long the old key's tokens stay valid. Use 0 after a theft."
        ),
    ] = 24,
    as_json: Json = False,
) -> None:
    """Replace your token issuer's key, and re-sign the tokens in your folder.

    Your servers and the validators that accept your tokens pick up the new key automatically.
    Running services load their new tokens. If the command is interrupted, run it again.
    """
    with exit_on_error():
        kid, tokens_dir, names, grace_hours, warnings = rotate_token_issuer(folder, grace_hours)
    deadline = f"within {grace_hours} hours" if grace_hours else "now"
    lines = [
        f"The issuer's key is now {kid}. Signed again in {tokens_dir}: {', '.join(names)}.",
        f"Replace every copy of a token outside that folder {deadline}.",
        "Make a new backup, because earlier ones have only the old key.",
        *(f"warning: {warning}" for warning in warnings.values()),
    ]
    if not grace_hours:
        lines.append(
            "After a theft, have each other party that accepts your tokens copy tokens/jwks.json "
            "into `keys` in issuers.toml. Otherwise a server that loses its data trusts the old key."
        )
    print_result(as_json, {"kid": kid, "tokens": names, "pending": list(warnings)}, *lines)


def revoke_token(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Your network or party folder.")],
    token: Annotated[
        str,
        typer.Argument(
            metavar="FILE|ID", help="The token's file, or its `id` from `network token --json`."
        ),
    ],
    as_json: Json = False,
) -> None:
    """Make the servers in DIR refuse one access token, and end its web sessions.

    Running servers apply the revocation within seconds.
    """
    issuer, token_id, files, advice = revoke_access_token(folder, token)
    names = list(map(str, files))
    document = {"id": token_id, "issuer": issuer, "files": names}
    print_result(as_json, document, f"The token is revoked in {', '.join(names)}.", advice)
