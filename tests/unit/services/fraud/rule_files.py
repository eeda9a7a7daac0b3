"""Builds and parses monitoring rule files."""

from tallystick.services.fraud.monitoring.rule_file import parse_rules

OWN_BANK, OTHER_BANK = 2, 3


def build_rule_file(*conditions: str, fields: str = 'asset = "USD"', bank: int = OWN_BANK) -> str:
    condition_lines = "".join(f'  "{condition}",\n' for condition in conditions)
    return f'bank = {bank}\n[[rule]]\nname = "test"\n{fields}\nwhen = [\n{condition_lines}]\n'


def parse_text(text: str):
    return parse_rules(text.encode(), "rules.toml", {})
