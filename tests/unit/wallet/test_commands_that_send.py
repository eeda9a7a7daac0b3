"""Commands that send transactions share option groups and use the id that they are given."""

from typing import Annotated

import pytest
import typer
from typer.testing import CliRunner

from tallystick.network.wire.transactions import ChangeMembers
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli.option_groups import Group, grouped
from tallystick.wallet.core.tx_builder import parse_id
from tests.unit.wallet.desk import Desk

Name = Annotated[str, typer.Option("--name")]
Loud = Annotated[bool, typer.Option("--loud")]


def test_a_change_of_members_has_the_id_that_was_asked_for(desk: Desk) -> None:
    joining = f"7:bank-h:2:{'02' * 32}:{'03' * 32}:{'04' * 48}:{'05' * 96}"
    desk.run("members", "change", "--joining", joining, "--id", "JOIN-H", "--timeout", "0.2")
    sent = decode(desk.node.asked[0])
    assert isinstance(sent, ChangeMembers)
    assert [each.name for each in sent.joining] == ["bank-h"]
    assert sent.id == parse_id("JOIN-H")


def _greeting(name: Name = "you") -> str:
    return f"hello {name}"


def _told(greeting: Annotated[str, Group(_greeting)], loud: Loud = False) -> str:
    return greeting.upper() if loud else greeting


@pytest.mark.parametrize(
    ("words", "said"),
    [([], "hello you 1"), (["--name", "bank-a", "--loud", "--count", "2"], "HELLO BANK-A 2")],
)
def test_a_group_within_a_group_becomes_plain_options(words: list[str], said: str) -> None:
    app = typer.Typer()

    @app.command()
    @grouped
    def greet(told: Annotated[str, Group(_told)], count: int = 1) -> None:
        """Say hello."""
        typer.echo(f"{told} {count}")

    done = CliRunner().invoke(app, words)
    assert done.output == f"{said}\n"
    assert "Say hello." in CliRunner().invoke(app, ["--help"]).output
