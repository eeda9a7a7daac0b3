"""Tests that a configuration reload is applied to the running node either completely or not at
all.
"""

from collections.abc import Callable

import pytest
from structlog.testing import capture_logs

from tallystick.network.wire.errors import OperationalError
from tallystick.node.runtime.config_reload import ConfigReloader


async def test_what_has_changed_is_told() -> None:
    story: list[str] = []

    def prepare() -> Callable[[], dict[str, object]]:
        story.append("read")

        def take_over() -> dict[str, object]:
            story.append("taken over")
            return {"taken_over": ["peer 4 (bank-e) is new"]}

        return take_over

    rereading = ConfigReloader(prepare)
    with capture_logs() as logs:
        await rereading.reread()
    assert story == ["read", "taken over"]
    assert logs[0]["taken_over"] == ["peer 4 (bank-e) is new"]
    assert rereading.is_usable


@pytest.mark.parametrize("error", [OperationalError("node.toml: is not TOML"), KeyError("ours")])
async def test_a_broken_file_changes_nothing_and_is_told(error: Exception) -> None:
    broken = [error]

    def prepare() -> Callable[[], dict[str, object]]:
        if broken:
            raise broken.pop()
        return dict

    rereading = ConfigReloader(prepare)
    with capture_logs() as logs:
        await rereading.reread()
    assert [each["event"] for each in logs] == ["configuration not taken over"]
    assert not rereading.is_usable
    await rereading.reread()
    assert rereading.is_usable
