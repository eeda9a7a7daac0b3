"""Every earlier name in the glossary works like its current name, which alone is documented."""

from typing import Any

import pytest
import typer
from typer.testing import CliRunner

import tallystick
import tallystick.__main__ as program
from tallystick import BlockingWallet, Wallet
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.change_file import read_entries
from tests.unit.public_api.glossary import read_renames

METHODS = [
    (earlier.removeprefix("Wallet."), current.removeprefix("Wallet."))
    for earlier, current in read_renames("Python")
    if earlier.startswith("Wallet.") and earlier != "Wallet.appoint"
]


@pytest.fixture(scope="module")
def root_command() -> Any:
    return typer.main.get_command(program.app)


def find_command(root: Any, line: str) -> tuple[list[Any], str]:
    """Return the commands along a command line, and its flag or an empty string."""
    path, separator, flag = line.partition(" --")
    commands = [root]
    for word in path.split():
        commands.append(commands[-1].commands[word])
    return commands, separator.strip() + flag


@pytest.mark.parametrize(("earlier", "current"), METHODS)
def test_old_method_name_is_alias_of_current_method(earlier: str, current: str) -> None:
    assert getattr(Wallet, earlier) is getattr(Wallet, current)
    assert getattr(BlockingWallet, earlier, None) is getattr(BlockingWallet, current, None)


def test_old_class_names_are_aliases_of_current_classes() -> None:
    assert tallystick.Badge is tallystick.PayeeCredential
    assert tallystick.Absence is tallystick.NonInclusionProof


@pytest.mark.parametrize(("earlier", "current"), read_renames("Commands and options"))
def test_old_command_name_is_hidden_alias_of_current_command(
    root_command: Any, earlier: str, current: str
) -> None:
    earlier_path, earlier_flag = find_command(root_command, earlier)
    current_path, current_flag = find_command(root_command, current)
    assert earlier_path[-1].help == current_path[-1].help
    assert not any(command.hidden for command in current_path)
    if not earlier_flag:
        assert earlier_path[-1].hidden
        return
    assert [current_flag, earlier_flag] in [option.opts for option in earlier_path[-1].params]
    help_text = current_path[-1].get_help(typer.Context(current_path[-1]))
    assert current_flag in help_text
    assert earlier_flag not in help_text


@pytest.mark.usefixtures("root_command")
def test_old_flag_name_is_still_accepted() -> None:
    result = CliRunner().invoke(program.app, ["waiting", "appoint", "--two-above", "USD"])
    assert result.exit_code == 2
    assert "--dual-approval-above must be ASSET=AMOUNT" in result.output


def test_change_file_accepts_old_or_new_field_name_but_not_both() -> None:
    table = b'[[limit]]\nasset = "USD"\ntier = 1\npeople_decide = "5.00"\n'
    assert read_entries(table) == read_entries(table.replace(b"people_decide", b"review_limit"))
    with pytest.raises(Refused, match="line 4: people_decide is an earlier name of review_limit"):
        read_entries(table + b'review_limit = "6.00"\n')


def test_overriding_old_method_name_also_overrides_new_name() -> None:
    class CachingWallet(Wallet):
        async def record(self, name: str) -> Any:
            return name

    assert CachingWallet.state_record is CachingWallet.record
    assert Wallet.state_record is not CachingWallet.record
