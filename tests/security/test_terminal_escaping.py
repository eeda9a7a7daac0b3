"""Text from a node is printed literally. It cannot control the terminal, crash the command, or pose
as CLI output.
"""

import pytest
import typer

from tallystick.cli.wallet_support.output import exit_with_error, show_pairs, show_table
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.errors import Untrusted

CONTROL_SEQUENCES = "\x1b]0;owned\x07\x1b[2J\r\n\u202eready"


@pytest.mark.parametrize("words", ["[/nobody]", "[bold red]halted[/]", "[link=https://x]y[/link]"])
def test_table_cell_is_not_parsed_as_markup(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    show_table(("said",), [(words,)])
    assert words in capsys.readouterr().out


def test_control_characters_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    show_table(("said",), [(CONTROL_SEQUENCES,)])
    show_pairs({"said": CONTROL_SEQUENCES})
    with pytest.raises(typer.Exit):
        exit_with_error(Untrusted(CONTROL_SEQUENCES), json=False)
    captured = capsys.readouterr()
    for text in (captured.out, captured.err):
        assert not {"\x1b", "\x07", "\r", "\u202e"} & set(text)
        assert "\\x1b" in text


@pytest.mark.parametrize("words", ["4.00 USD", "ä € 漢", ""])
def test_printable_text_is_not_escaped(words: str) -> None:
    assert escape_controls(words) == words
