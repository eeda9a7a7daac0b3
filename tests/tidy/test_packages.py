"""Checks that no instructions install `tallystick` from a package index, where a third party could
publish under that name.
"""

import re

import pytest

from tallystick.common import install_hint
from tests.tidy.test_tree import ROOT, texts

_COMMAND = re.compile(r"(?:pipx?3?|uv) (?:install|add|tool install)\b([^\n`]*)")
_OURS = re.compile(r"""(?<![\w/.=@-])tallystick[\w.-]*(?:\[[\w, {}-]*\])?(?P<source> @ )?""")


def bare(text: str) -> list[str]:
    """Return the commands in `text` that would install a package whose name starts with
    `tallystick` from a package index.
    """
    return [
        found[0]
        for found in _COMMAND.finditer(text)
        if any(not name["source"] for name in _OURS.finditer(found[1].partition(" #")[0]))
    ]


def test_every_command_names_where_our_package_comes_from() -> None:
    own = ROOT / "tests" / "tidy" / "test_packages.py"
    assert [
        (str(path.relative_to(ROOT)), command)
        for path, text in texts()
        if path != own
        for command in bare(text)
    ] == []


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ('pip install "tallystick[books]"', True),
        ("pip install tallystick", True),
        ("pip install aiohttp tallystick-core", True),
        ('pip install "tallystick[node] @ git+https://HOST/PATH/tallystick.git"', False),
        ('pip install "git+https://HOST/PATH/tallystick.git"', False),
        ("pip install ./tallystick-0.2.0-cp313-cp313-linux_x86_64.whl", False),
    ],
)
def test_a_bare_name_is_found(line: str, fault: bool) -> None:
    assert bool(bare(line)) is fault


def test_messages_name_the_address_that_this_copy_came_from(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Installed:
        def __init__(self, text: str | None) -> None:
            self.text = text

        def read_text(self, name: str) -> str | None:
            return self.text

    told = {
        '{"url": "https://git.bank.example/t.git", "vcs_info": {"vcs": "git", "requested_revision": "v1"}}': "git+https://git.bank.example/t.git@v1",
        '{"url": "file:///opt/t.whl", "archive_info": {}}': "file:///opt/t.whl",
        '{"url": "file:///opt/t", "vcs_info": {"vcs": "git"}}': "git+file://localhost/opt/t",
        None: install_hint.UNKNOWN,
    }
    for text, source in told.items():
        monkeypatch.setattr("importlib.metadata.distribution", lambda _, text=text: Installed(text))
        assert install_hint.pip_install("books") == f'pip install "tallystick[books] @ {source}"'
