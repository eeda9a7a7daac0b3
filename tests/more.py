"""Helpers that run the first few cases of a parametrized test by default, and all cases with
`./scripts/test --all`.
"""

from collections.abc import Iterable
from typing import Any

import pytest


def split_quick_and_campaign(cases: Iterable[Any], quick_count: int) -> list[Any]:
    """Return parameters for `parametrize`, with all cases after the first `quick_count` marked as
    campaigns.
    """
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else (case,)),
            marks=[pytest.mark.campaign] if number >= quick_count else [],
        )
        for number, case in enumerate(cases)
    ]


def mark_long(case: Any) -> Any:
    """Return a parameter for `parametrize` that `./scripts/test --long` runs and `--all` skips."""
    return pytest.param(case, marks=pytest.mark.campaign(long=True))
