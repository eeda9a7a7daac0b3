"""Commands that send transactions share option groups and use the id that they are given."""

from typing import Annotated

import pytest
import typer
from typer.testing import CliRunner

from tallystick.cli.wallet_support.option_groups import Group, expand_option_groups
from tallystick.network.wire.transactions import ChangeMembers
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.tx_builder import parse_id
from tests.unit.wallet.cli_harness import CliHarness

Name = Annotated[str, typer.Option("--name")]
Loud = Annotated[bool, typer.Option("--loud")]


def test_validator_change_command_uses_given_id(wallet_cli: CliHarness) -> None:
    joining = f"7:bank-h:2:{'02' * 32}:{'03' * 32}:{'04' * 48}:{'05' * 96}"
    options = "--id", "JOIN-H", "--timeout", "0.2", "--force"
    wallet_cli.run("members", "change", "--joining", joining, *options)
    sent = decode(wallet_cli.node.asked[0])
    assert isinstance(sent, ChangeMembers)
    assert [member.name for member in sent.joining] == ["bank-h"]
    assert sent.id == parse_id("JOIN-H")


def _build_greeting(name: Name = "you") -> str:
    return f"hello {name}"


def _build_message(greeting: Annotated[str, Group(_build_greeting)], loud: Loud = False) -> str:
    return greeting.upper() if loud else greeting


@pytest.mark.parametrize(
    ("words", "said"),
    [([], "hello you 1"), (["--name", "bank-a", "--loud", "--count", "2"], "HELLO BANK-A 2")],
)
def test_nested_option_group_becomes_plain_options(words: list[str], said: str) -> None:
    app = typer.Typer()

    @app.command()
    @expand_option_groups
    def greet(told: Annotated[str, Group(_build_message)], count: int = 1) -> None:
        """Say hello."""
        typer.echo(f"{told} {count}")

    result = CliRunner().invoke(app, words)
    assert result.output == f"{said}\n"
    assert "Say hello." in CliRunner().invoke(app, ["--help"]).output
