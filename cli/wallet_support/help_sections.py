"""Groups the top-level commands in `tallystick --help` by who uses them."""

from collections.abc import Mapping
from typing import Any, Final

from typer.core import TyperGroup

SECTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "Payers and apps": (
        "pay",
        "request",
        "request-status",
        "request-cancel",
        "refund",
        "watch",
        "account",
        "payees",
        "keys",
        "approval",
    ),
    "Authorizations and deals": (
        "authorize",
        "capture",
        "void",
        "authorizations",
        "split",
        "deal",
    ),
    "Treasury": ("queue", "calendar", "liquidity"),
    "Compliance": (
        "compliance",
        "holds",
        "controls",
        "rules",
        "fraud",
        "hits",
        "cases",
        "personal-data",
    ),
    "Governance": ("change", "issue", "redeem", "bank", "members"),
    "Node operators": (
        "network",
        "node",
        "observer",
        "status",
        "why-stalled",
        "doctor",
        "ledger",
        "recover",
    ),
    "Services and integrations": ("books", "iso", "relay", "web3"),
    "Auditors": ("receipt", "record", "checkpoint", "evidence", "audit"),
}
"""Command names by section heading, in display order. Add every new top-level command here."""

FALLBACK_SECTION: Final = "Other commands"
"""Heading for commands that are missing from `SECTIONS`, so that the help never hides one."""


class SectionedHelp(TyperGroup):
    """A command group whose help lists its commands under the headings of `SECTIONS`."""

    # Typer's context and formatter classes are private, hence `Any`.
    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Write one section per audience, omitting commands that are hidden or not installed."""
        commands = {name: command for name, command in self.commands.items() if not command.hidden}
        name_width = max(map(len, commands), default=0)
        help_width = formatter.width - name_width - 4
        listed_names = {name for names in SECTIONS.values() for name in names}
        sections = {**SECTIONS, FALLBACK_SECTION: tuple(sorted(commands.keys() - listed_names))}
        for heading, names in sections.items():
            rows = [
                (name.ljust(name_width), commands[name].get_short_help_str(2 * help_width))
                for name in names
                if name in commands
            ]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)
