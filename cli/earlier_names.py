"""Keeps the earlier spelling of a renamed flag working, without showing it in `--help`.

Declare the option as `typer.Option("--current", "--earlier")`. A renamed command needs only a
second, hidden registration. GLOSSARY.md lists the earlier names.
"""

from copy import copy
from typing import Any

from typer.core import TyperCommand


# Typer's context, formatter and parameter classes are private, hence `Any`.
class CommandWithEarlierFlags(TyperCommand):
    """A command whose help shows only the first long spelling of each option."""

    @property
    def documented_params(self) -> list[Any]:
        """Copies of the command's parameters, without the earlier spellings."""
        parameters = [copy(parameter) for parameter in self.params]
        for parameter in parameters:
            earlier_flags = [flag for flag in parameter.opts if flag.startswith("--")][1:]
            parameter.opts = [flag for flag in parameter.opts if flag not in earlier_flags]
        return parameters

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """Write the arguments and options under their current names."""
        documented = copy(self)
        documented.params = self.documented_params
        TyperCommand.format_options(documented, ctx, formatter)
