"""The commented `bank.toml` that a new bank gets in its folder."""

from typing import Final

from tallystick.common.address import HostPort
from tallystick.common.atomic_files import write_output
from tallystick.common.path_checks import path_exists
from tallystick.deploy.founding.party_folder import LOOPBACK, PartyFolder
from tallystick.deploy.onboarding.node_setup import quote_toml
from tallystick.wallet.transport.network_file import load_genesis

GATEWAY_PORT: Final = 7691

_HEAD: Final = """\
# Your bank. Fill in this file, then run `tallystick bank setup`. It shows its plan before it
# changes anything. Run it again after every change. Paths are relative to this file.

name = {name}
bic = {bic}

# The network's time zone, such as Europe/Berlin or UTC. Value dates begin at its midnight.
time_zone = {time_zone}

"""
_ISSUER: Final = """\
# Each person runs `tallystick keys new FILE`, and gives you the public key that it prints.
# Any two approvers sign the orders to the reserve service.
[approvers]
# "Anna Meier" = "02..."
# "Ben Okafor" = "03..."

# The RTGS account that backs your asset. See "Fund from an RTGS" in the manual.
[reserve]
asset = "{asset}"
backing_account = ""                  # its IBAN or other id, as the RTGS writes it
withdrawal_bic = {withdrawal_bic}        # your BIC, with a branch code of its own
# start_date = 2027-01-04             # required: the first RTGS business date to handle
start_height = 0
opening_balance = "0"                 # the account's balance before that date
rtgs_time_zone = {rtgs_time_zone}

# Each bank's RTGS account, by its name on the ledger.
[reserve.accounts]
# bank-a = "RDEEURBANKDEFF001"
"""
_BANK: Final = """\
# The address at which other banks and your payment hub reach your ISO 20022 gateway.
gateway = {gateway}

# You pay every bank in the governor's directory, unless you name some.
# banks = ["bank-b"]

# No one member of staff can pay, change a rule, clear a sanctions hit or weaken screening.
# payers = ["Tara Novak"]             # exceptions, who pay alone within the gateway's limits
# readers = ["Rui Costa"]             # staff who only read

# Your payment hub's interbank payments all have a UETR. Otherwise, as in SEPA, set "any".
payment_id = "uetr"                   # permanent once used; "any" accepts both forms
# schedule_orders = true              # keep customers' orders for later dates and holidays
# instant = true                      # once your payment hub answers offers of instant payments

# Your payment hub fetches its messages from the gateway's encrypted outbox.
# deliver_to = "folder"               # if it reads files; they are unencrypted, and never erased

# The defaults are SQLite and key files. PostgreSQL also requires people_keys, on another server.
# database = "postgresql://tallystick@db.example/books?sslrootcert=system"
# people_keys = "postgresql://tallystick@keys.example/keys?sslrootcert=system"
# hsm = "pkcs11:token=bank?module-path=/usr/lib/softhsm/libsofthsm2.so&pin-source=file:hsm.pin"

# What the gateway may pay alone. A larger payment waits for an approver.
{assets}# What each customer of your payment hub may send. Your gateway enforces this, not the ledger. For
# an exception, add a table with customer = "IBAN".
# [[customer_limit]]
# asset = "{first_asset}"
# per_payment = "15000"
# per_day = "25000"
# action = "hold"                     # or "reject"

# To survive the loss of a machine, use PostgreSQL and add one table for each machine.
# [[instance]]
# name = "a"
# host = "10.0.0.1"

# Each person runs `tallystick keys new FILE`, and gives you the public key that it prints.
# Approvers sign large payments, and changes of the limits above. Name two, in case one is away.
[approvers]
# "Anna Meier" = "02..."
# "Ben Okafor" = "03..."

# Treasurers prepare and sign the bank's own payments.
[treasurers]
# "Tara Novak" = "02..."

# Reviewers are your compliance officers. They decide on held payments and sanctions hits.
# Name at least two. The first one also endorses each change of the bank's rules.
[reviewers]
# "Olga Berg" = "02..."
# "Omar Lindt" = "03..."

# Download at least one sanctions list from its publisher.
[lists]
# ofac-sdn = "lists/ofac"             # a folder with sdn.csv and alt.csv
# un = "lists/consolidated.xml"
# eu = "lists/targets.simple.csv"     # any other name is an OpenSanctions file

[screening]
embargoes = []                        # countries, such as ["IR", "KP"]
# removal_allowance = 10              # list entries that may be removed without two signatures
"""
_ASSET: Final = """\
[[asset]]
code = "{code}"
per_payment = "100,000{fraction}"
per_day = "1,000,000{fraction}"
reporting_threshold = "10,000{fraction}"  # scales the starter monitoring rules
# low_balance = "50,000{fraction}"        # warns the treasurer

"""


def write_bank_template(
    folder: PartyFolder, time_zone: str, bic: str = "", gateway: str | None = None
) -> bool:
    """Write `bank.toml`. Return False if it exists, or the party is no bank with books.

    An empty `gateway` selects the file of an issuer without one, and None the default address.
    """
    path = folder.path / "bank.toml"
    is_bank = bool(folder.read_descriptor().participant)
    if path_exists(path) or not is_bank or not path_exists(folder.path / "books"):
        return False
    assets = load_genesis(folder.path / "genesis.json").assets
    first_asset = next((asset.code for asset in assets), "EUR")
    text = _HEAD.format(
        name=quote_toml(folder.name), bic=quote_toml(bic), time_zone=quote_toml(time_zone)
    )
    if gateway == "":
        text += _ISSUER.format(
            asset=first_asset,
            withdrawal_bic=quote_toml(f"{bic[:8]}RSV"),
            rtgs_time_zone=quote_toml(time_zone),
        )
    else:
        text += _BANK.format(
            first_asset=first_asset,
            gateway=quote_toml(gateway or format_default_gateway(folder)),
            assets="".join(
                _ASSET.format(code=asset.code, fraction=f".{'0' * asset.exponent}".rstrip("."))
                for asset in assets
            ),
        )
    write_output(path, text.encode(), replace=False)
    return True


def format_default_gateway(folder: PartyFolder) -> str:
    return str(HostPort(folder.settings.host or LOOPBACK, GATEWAY_PORT))
