"""`tallystick account` and `tallystick issue`: open and read accounts, replace their keys, create money."""

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.options import Amount, Holder, Json
from tallystick.wallet.cli.output import (
    moment,
    show_json,
    show_pairs,
    show_table,
    telling,
)
from tallystick.wallet.cli.submission import Sending
from tallystick.wallet.cli.wallet_factory import Who
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.reads.node_reader import Balance

app = typer.Typer(no_args_is_help=True, help="Accounts on the ledger.")

Which = Annotated[
    str, typer.Argument(metavar="[ACCOUNT]", help="40 hex digits; default: one's own.")
]

Confirmed = Annotated[
    bool,
    typer.Option(
        "--confirmed",
        help="Only from a node that a quorum has told that it misses nothing.",
    ),
]


@app.command("open")
@grouped
def open_(
    key: Annotated[
        list[str] | None,
        typer.Option(
            "--key", help="Public key of the new account, hex; once per key. Default: one's own."
        ),
    ] = None,
    threshold: Annotated[int, typer.Option(help="Signatures that a payment will need.")] = 1,
    tier: Annotated[
        int, typer.Option(min=0, max=3, help="Which limits apply: see `record show rules`.")
    ] = 0,
    *,
    sender: Sending,
) -> None:
    """Open an account of one's own participant; the ledger assigns its id."""

    async def call(wallet: "Wallet") -> "Outcome":
        keys = [_key(text) for text in key or []] or [wallet.signer.key if wallet.signer else b""]
        return await wallet.open_account(
            keys, threshold, tier, id=sender.id, timeout_s=sender.timeout_s
        )

    sender.send(call)


@app.command("replace-keys")
@grouped
def replace_keys(
    key: Annotated[list[str], typer.Option("--key", help="A new public key, hex; once per key.")],
    threshold: Annotated[int, typer.Option(help="Signatures that a payment will need.")] = 1,
    holder: Annotated[
        str,
        typer.Option(
            metavar="ACCOUNT",
            help="Whose keys; default: one's own. For others of the same participant sign as its root account.",
        ),
    ] = "",
    *,
    sender: Sending,
) -> None:
    """Give an account other keys. The old ones are worth nothing from then on."""

    async def call(wallet: "Wallet") -> "Outcome":
        keys = [_key(text) for text in key]
        return await wallet.replace_keys(
            keys, threshold, holder=holder or None, id=sender.id, timeout_s=sender.timeout_s
        )

    sender.send(call)


@app.command()
@grouped
def show(
    which: Which = "",
    *,
    holder: Holder,
    confirmed: Confirmed = False,
    json: Json = False,
) -> None:
    """An account's keys, tier, balances and headroom, proven against the genesis file."""
    who = replace(holder, account=which or holder.account)
    with telling(json):
        balance, terms = _read(who, confirmed)
        document = _document(balance, terms)
        if json:
            show_json(document)
            return
        show_pairs(
            {
                "account": document["account"],
                "participant": balance.participant,
                "serial": balance.serial,
                "tier": balance.tier,
                "keys": ", ".join(document["keys"]),
                "threshold": balance.threshold,
                "as of": f"block {balance.height}, {moment(balance.time_ms)}",
            }
        )
        _show_balances(document)


@app.command()
@grouped
def balance(
    which: Which = "",
    *,
    holder: Holder,
    confirmed: Confirmed = False,
    json: Json = False,
) -> None:
    """An account's balances, proven against the genesis file."""
    who = replace(holder, account=which or holder.account)
    with telling(json):
        found, terms = _read(who, confirmed)
        document = _document(found, terms)
        if json:
            wanted = ("account", "height", "time_ms", "balances")
            show_json({field: document[field] for field in wanted})
        else:
            _show_balances(document)


@grouped
def issue(
    creditor: Annotated[str, typer.Argument(help="Receiving account, 40 hex digits.")],
    amount: Amount,
    asset: Annotated[str, typer.Argument(help="Such as USD.")],
    *,
    sender: Sending,
) -> None:
    """Create an amount of an asset; for its issuer alone."""

    async def call(wallet: "Wallet") -> "Outcome":
        return await wallet.issue(creditor, amount, asset, id=sender.id, timeout_s=sender.timeout_s)

    sender.send(call)


def _read(who: Who, confirmed: bool) -> "tuple[Balance, Terms]":
    async def call(wallet: "Wallet") -> "tuple[Balance, Terms]":
        return await wallet.balance(confirmed=confirmed), wallet.terms

    return who.run(call, key=not who.account)


def _key(text: str) -> bytes:
    from tallystick.network.wire.reason_codes import RejectReason

    try:
        return bytes.fromhex(text.removeprefix("0x"))
    except ValueError:
        raise NotSent(RejectReason.BAD_KEY, f"{text!r} is not hex") from None


def _document(balance: "Balance", terms: Terms) -> dict[str, Any]:
    return {
        "account": balance.account.hex(),
        "participant": balance.participant,
        "serial": balance.serial,
        "tier": balance.tier,
        "threshold": balance.threshold,
        "keys": [key.hex() for key in balance.keys],
        "height": balance.height,
        "time_ms": balance.time_ms,
        "balances": {
            code: terms.text(minor, code) for code, minor in sorted(balance.minor.items())
        },
        "headroom": {
            code: terms.text(minor, code) for code, minor in sorted(balance.headroom_minor.items())
        },
    }


def _show_balances(document: dict[str, Any]) -> None:
    rows = [
        (code, amount, document["headroom"].get(code, "no limit"))
        for code, amount in document["balances"].items()
    ]
    show_table(("asset", "balance", "next payment up to"), rows)
