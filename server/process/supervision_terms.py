"""The texts that `bank run` exchanges with its services, whose code it does not import."""

from typing import Final

DRAIN_DELAY_VARIABLE: Final = "TALLYSTICK_DRAIN_DELAY_S"
LIST_PROBLEM: Final = "a sanctions list is missing or cannot be loaded"
"""The fraud service then runs, but clears nothing. After a restore, this may need officers."""
