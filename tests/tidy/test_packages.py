"""Checks that no instructions install `tallystick` from a package index, where a third party could
publish under that name.
"""

import re

import pytest

from tallystick.common import install_hint
from tests.tidy.repository import ROOT, read_tracked_texts

_COMMAND = re.compile(r"(?:pipx?3?|uv) (?:install|add|tool install)\b([^\n`]*)")
_OURS = re.compile(r"""(?<![\w/.=@-])tallystick[\w.-]*(?:\[[\w, {}-]*\])?(?P<source> @ )?""")


def find_index_installs(text: str) -> list[str]:
    """Return the commands in `text` that would install a package whose name starts with
    `tallystick` from a package index.
    """
    return [
        match[0]
        for match in _COMMAND.finditer(text)
        if any(not name["source"] for name in _OURS.finditer(match[1].partition(" #")[0]))
    ]


def test_install_commands_specify_package_source() -> None:
    this_file = ROOT / "tests" / "tidy" / "test_packages.py"
    assert [
        (str(path.relative_to(ROOT)), command)
        for path, text in read_tracked_texts()
        if path != this_file
        for command in find_index_installs(text)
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
def test_install_command_that_uses_package_index_is_detected(line: str, fault: bool) -> None:
    assert bool(find_index_installs(line)) is fault


def test_install_hint_uses_installation_source(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class FakeDistribution:
        def __init__(self, text: str | None) -> None:
            self.text = text

        def read_text(self, name: str) -> str | None:
            return self.text

    sources = {
        '{"url": "https://git.bank.example/t.git", "vcs_info": {"vcs": "git", "requested_revision": "v1"}}': "git+https://git.bank.example/t.git@v1",
        '{"url": "file:///opt/t.whl", "archive_info": {}}': "file:///opt/t.whl",
        '{"url": "file:///opt/t", "vcs_info": {"vcs": "git"}}': "git+file://localhost/opt/t",
        None: install_hint.PLACEHOLDER_URL,
    }
    for text, source in sources.items():
        monkeypatch.setattr(
            "importlib.metadata.distribution", lambda _, text=text: FakeDistribution(text)
        )
        assert (
            install_hint.pip_install_command("books")
            == f'pip install "tallystick[books] @ {source}"'
        )
