"""Works out what an existing bank's operator must know and do before this release starts.

Planning only reads, so it can run beside the previous release's services.
"""

import asyncio
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.deploy.upgrade.connections import check_optional_connections
from tallystick.deploy.upgrade.consequences import UpgradePlan
from tallystick.deploy.upgrade.exposed_credentials import describe_exposed_credentials
from tallystick.deploy.upgrade.old_ledger_state import describe_old_ledger_state
from tallystick.deploy.upgrade.plain_messages import describe_plain_messages
from tallystick.deploy.upgrade.stopped_amounts import describe_stopped_amounts
from tallystick.deploy.upgrade.unread_rejections import (
    iter_folder_rejections,
    list_unread_rejections,
)
from tallystick.network.wire.ids import ParticipantId
from tallystick.server.auth.tls import create_server_context
from tallystick.services.database.migration_runner import require_migration_privileges
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.configured_periods import check_periods
from tallystick.services.iso.required_switches import SWITCH_EFFECTS, find_missing_switches
from tallystick.services.personal_data.key_database import read_store_secret
from tallystick.services.personal_data.key_upgrade import missing_database_message
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.wallet.client import Wallet

HUB_CHANGES: Final = (
    "The hub's token needs the scope `gateway`, also if it has the gateway's issuer and subject.",
    SWITCH_EFFECTS["directory"],
    (
        "A file gets an admi.002 if it declares UTF-16 but is in UTF-8, or the reverse, or if it "
        "exceeds the limits on XML. The declaration must spell UTF-8 with its hyphen."
    ),
    (
        "After a sanctions hit is cleared, RJCT waits until reviewers have released the payment's "
        "blocked amount. Until then, the payment stays PDNG."
    ),
    (
        "A pacs.004 for a credit that the hub has not received gets an admi.002, and its file is not "
        "stored. It got PDNG before. The hub must send it again once it has the credit."
    ),
    (
        "Blocked funds get PDNG with the proprietary reason BLOCKED instead of BLCK, which in ISO "
        "20022 means a settled payment. Only a resend repeats a BLCK that is already stored."
    ),
    (
        "A pacs.008 with INST gets RJCT DNOR unless `instant` is on. FDNA, and any other use of "
        "INST, get RJCT FF05. This includes stored payments that are not signed yet. For an ordinary "
        "payment, the hub must omit these codes."
    ),
    (
        "An instant pacs.002 names the original message only in OrgnlGrpInfAndSts. A pacs.002 has "
        "NOTPROVIDED there or in OrgnlGrpInf if the request named no message."
    ),
    "The pacs.008 of another bank's order with ChrgBr CRED has InstdAmt, and a charge of zero.",
    (
        "A recall gets CNCL instead of RJCR if its FOCR return states the missing amount as a fee. "
        "The hub must book the amount of the pacs.004."
    ),
    (
        "GET /v1/iso20022/{uetr} answers like a pacs.028. It gives PDNG instead of 404 if only an "
        "incoming payment has the UETR, or if the books cannot show that the payment is unknown. "
        "Add `sender` for an incoming payment's status."
    ),
    (
        "A pain.001 order without a UETR gets RJCT DU03 if an order in another file has the same "
        "accounts, EndToEndId, amount and date, and was not rejected. An order dated 1999-01-01 "
        "without an EndToEndId is compared only with open orders and those of the last five days. "
        "A further payment needs its own EndToEndId. After the upgrade, such orders are PDNG until "
        "the gateway has indexed the open orders and those of the last 30 days."
    ),
    (
        "A resend that adds or drops the UETR gets an admi.002 with AM05, instead of its original's "
        "status. The hub must request that status with the ids that it first sent."
    ),
    (
        "A pacs.028 for an AM05 that 0.5.0 or earlier recorded for an unpaid payment gets PDNG "
        "instead of RJCT NARR, until an operator runs `iso resolve`."
    ),
    (
        "A camt.060 whose ToDt has no report yet gets an admi.002 with DT01, instead of the earlier "
        "days alone. To get every available day, the hub must omit ToDt."
    ),
    (
        "A payment to a suspended bank gets RJCT AG11, or RJCT DS02 if it was queued or held. "
        "Returns are still paid."
    ),
    'payment_id = "txid" no longer refuses a payment with a UETR.',
)
"""What this release changes for every payment hub. The changelog has the same table."""


async def plan_upgrade(
    wallet: Wallet, books: Books, gateway: IsoConfig, bank: ParticipantId
) -> UpgradePlan:
    """Return the plan for the bank whose gateway has these settings. `books` needs its vault.

    Raises `OperationalError` for what would keep the services from starting again.
    """
    await asyncio.to_thread(_check_startup, wallet, books, gateway)
    await check_optional_connections(gateway.books)
    await books.database.write(require_migration_privileges)
    return UpgradePlan(
        hub_changes=_list_hub_changes(gateway),
        rejections=await books.database.read(list_unread_rejections, books.keys, gateway.folder),
        follow_up=[
            *describe_plain_messages(gateway),
            *await describe_old_ledger_state(wallet, books, bank),
            *await describe_stopped_amounts(books, bank),
            *describe_exposed_credentials(gateway.books),
        ],
        gateway_folder=gateway.folder,
    )


def plan_upgrade_without_database(gateway: IsoConfig) -> UpgradePlan:
    """Return the plan for a bank that has lost its database, but still has its hub."""
    rejections = sorted(iter_folder_rejections(gateway.folder))
    follow_up = describe_plain_messages(gateway)
    return UpgradePlan(_list_hub_changes(gateway), rejections, follow_up, gateway.folder)


def _list_hub_changes(gateway: IsoConfig) -> list[str]:
    switches = [SWITCH_EFFECTS[name] for name in find_missing_switches(gateway)]
    return list(dict.fromkeys([*HUB_CHANGES, *switches]))


def _check_startup(wallet: Wallet, books: Books, gateway: IsoConfig) -> None:
    """Check what only a start reads, so that the running services do not notice its loss."""
    check_periods(gateway, wallet)
    settings = load_books(gateway.books)
    try:
        create_server_context(settings.tls_certificate, settings.tls_key, ())
    except OSError as error:
        raise OperationalError(f"cannot load the TLS key of {gateway.books}: {error}") from None
    key_database = books.keys.keys
    if not key_database.exists() and read_store_secret(settings.database, gateway.books.parent):
        raise OperationalError(missing_database_message(key_database.where))
