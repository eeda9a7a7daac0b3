"""Size limits for a file of ISO 20022 messages.

Input that exceeds a limit is rejected before it is expanded in memory.
"""

from typing import Final

FILE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Size of one file: enough for a pain.001 with about 25,000 transfers, including addresses."""

DEPTH_MAX: Final = 48
"""Nesting depth of elements. The deepest message has 16 levels, and wrappers add a few."""

FAULTS_MAX: Final = 20
"""Validation errors listed per message. Further errors are only counted."""

INVALID_TEXT_LENGTH_MAX: Final = 4_096
"""Characters that a rejected payment keeps of an invalid text: twice the longest valid one."""

MESSAGES_MAX: Final = 10_000
"""Messages per file."""

SHAPE_BYTES_MAX: Final = 16 * 1024
"""Size of an element that is read by its shape. A typical payment has 2 to 5 kB."""

CACHED_MARKUP_MAX: Final = 128 * 1024
"""Characters of markup in the known shapes of one sender: about 100 shapes, which take 3 MB."""
