"""The error that scripts report without a traceback."""


class ScriptError(Exception):
    """An operational failure in a script. The message says what went wrong and where to look."""
