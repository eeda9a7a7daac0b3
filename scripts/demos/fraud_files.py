"""Writes the keys, tokens, lists and settings with which bank-a starts the `fraud` demo."""

from typing import Final

from demos.fraud_month import NAMES, Month
from demos.terminal import Terminal
from localnet.fraud_network import ScoredNetwork
from tallystick.network.wire.bounds import ASSESSMENT_WAIT_MS_MAX

SANCTIONS_LIST: Final = """\
id,schema,name,aliases,birth_date,countries,addresses,identifiers,sanctions,dataset
NK-1,Person,"VARNIK, Oskel Yurievich",Oskel Varnik,1961-04-09,,,,,Example list
NK-2,Company,Drovenhal Shipping,,,,,,,Example list
"""
ROLE: Final = '[[bank_role]]\nrole = "attester"\nholder = "{attester}"\n\n'
RULE: Final = (
    '[[bank_rule]]\nasset = "USD"\ntier = 1\nmeasure = "{}"\naction = "{}"\nif_missing = "{}"\n'
)
WAIT: Final = f'wait = "{ASSESSMENT_WAIT_MS_MAX} ms"\n\n'
SERVICE_CONFIG: Final = """\
books = "books/books.toml"
token = "tokens/bank-a.jwt"
account = "{attester}"
keystore = "attester.json"
password_file = "password"
listen = "127.0.0.1:{port}"
customers = "customers.csv"
people = {officers}

[[monitoring]]
bank = {bank}
officers = {officers}
"""


def write_bank_files(
    terminal: Terminal, network: ScoredNetwork, month: Month, ids: dict[bytes, str]
) -> dict[str, str]:
    """Write the files, and return the accounts `ben`, `attester` and `blocked`, which it opens.
    `ids` has the ledger account of each simulated customer.
    """
    keys = {name: terminal.create_key(name) for name in ("anna", "ben", "attester")}
    accounts = {
        name: terminal.query(f"account open --key {keys[key]} --as bank-a")["opened"]
        for name, key in (("ben", "ben"), ("attester", "attester"), ("blocked", "anna"))
    }
    terminal.issue_token(network.folder, "anna", "bank-a", "compliance", "read:own", "submit")
    (network.folder / "anna.jwt").rename(network.folder / "tokens" / "anna.jwt")
    payees = [f"{NAMES[role]},{ids[name]}\n" for role, name in month.parts.items()]
    payees += [f"Corner Shop {n},{ids[shop]}\n" for n, shop in enumerate(month.town.shops[:2], 1)]
    kinds = [
        f"{ids[name]},{kind.name.lower()}\n"
        for name, kind in month.town.kinds.items()
        if name in ids
    ]
    officers = '{{ anna = "{anna}", ben = "{ben}" }}'.format_map(keys)
    settings = {"officers": officers, "port": network.port, "bank": network.bank_ids["bank-a"]}
    score_rule = RULE.format("fraud score", "hold", "allow")
    screening_rule = RULE.format("screening", "reject", "hold") + WAIT
    monitoring_rule = RULE.format("monitoring", "hold", "allow")
    files = {
        "list.csv": SANCTIONS_LIST,
        "payees.csv": "name,account\n" + "".join(payees),
        "customers.csv": "account,kind\n" + "".join(kinds),
        "scores.toml": ROLE.format_map(accounts) + f'{score_rule}threshold = "75 %"\n{WAIT}',
        "screening.toml": f"{score_rule}remove = true\n\n{screening_rule}{monitoring_rule}",
        "fraud.toml": SERVICE_CONFIG.format_map(accounts | settings),
    }
    for name, text in files.items():
        terminal.write_file(name, text)
    return accounts
