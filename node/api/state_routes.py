"""The part of the node's route table that reads accounts and other state records."""

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import control_schemas, schemas
from tallystick.node.api.route_terms import (
    ACCOUNT_READERS,
    ANYBODY_KNOWN,
    LOOKUP,
    NEEDED,
    OPERATORS,
    OWN_LOOKUP,
    READ,
    READERS,
)
from tallystick.server.http.route import Route

STATE_ROUTES: tuple[Route, ...] = (
    Route(
        "account",
        "GET",
        "/v1/accounts/{account}",
        ACCOUNT_READERS,
        "Get an account's certified balances and remaining AML limits, with a proof.",
        schemas.AccountResponse,
        query=(READ,),
        refusals=(*LOOKUP, RejectReason.FOREIGN_ACCOUNT),
    ),
    Route(
        "limits",
        "GET",
        "/v1/accounts/{account}/limits",
        ACCOUNT_READERS,
        "Get the limit rows that apply to an account, their usage, and its reserved funds and "
        "restrictions. A token bound to accounts gets only visible rows and reserved funds.",
        control_schemas.LimitsResponse,
        query=(READ,),
        refusals=OWN_LOOKUP,
    ),
    Route(
        "controls",
        "GET",
        "/v1/accounts/{account}/controls",
        READERS,
        "Get the controls records of an account and its customer, with proofs. Only the account's "
        "bank and supervisors may read them.",
        None,
        query=(READ,),
        refusals=OWN_LOOKUP,
    ),
    Route(
        "pending",
        "GET",
        "/v1/accounts/{account}/pending/{id}",
        ACCOUNT_READERS,
        "Get the state record of a pending instruction, with a proof. Parties other than the payer "
        "may read only an open authorization or deal.",
        None,
        query=(READ,),
        refusals=OWN_LOOKUP,
    ),
    Route(
        "deal",
        "GET",
        "/v1/accounts/{account}/deal",
        ACCOUNT_READERS,
        "Get the state record of a deal in which the account is a debtor, with a proof.",
        None,
        query=(
            ("request", f"The hash of the deal's name (32 bytes, hex). {NEEDED}"),
            ("counterparty", f"The other debtor's account (20 bytes, hex). {NEEDED}"),
            READ,
        ),
        refusals=OWN_LOOKUP,
    ),
    Route(
        "address",
        "GET",
        "/v1/accounts/{account}/addresses/{address}",
        ANYBODY_KNOWN,
        "Check whether an Ethereum address belongs to an account. The address belongs to the "
        "account if the address's key alone can spend from the account, or if the account was "
        "opened with only that key.",
        schemas.AddressResponse,
        query=(
            (
                "opened",
                (
                    "The ledger position of the transaction that opened the account, such as "
                    "48210-17. Used if the account's key has since been replaced."
                ),
            ),
        ),
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
    ),
    Route(
        "root_keys",
        "GET",
        "/v1/banks/{bank}/keys",
        ANYBODY_KNOWN,
        "Get the current keys and signing threshold of a bank's root account and of its "
        "credential signer. The response has no proof.",
        schemas.RootKeysResponse,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "account_key",
        "GET",
        "/v1/accounts/{account}/keys/{key}",
        ANYBODY_KNOWN,
        "Check whether a public key is one of an account's current keys. The response has no proof.",
        schemas.AccountKeyResponse,
        refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY),
        served_by_observer=False,
    ),
    Route(
        "record",
        "GET",
        "/v1/records",
        ACCOUNT_READERS | OPERATORS,
        "Get a certified state record, or a proof that it does not exist, in the format that "
        "`tallystick record verify` accepts. The scope `operate` covers only `members`.",
        None,
        query=(
            (
                "name",
                (
                    "The record name: `account/` followed by 40 hex digits, `asset/USD`, `rules`, "
                    "`members`, `limits/USD`, `bank-limits/BANK/USD`, `bank-role/BANK/ROLE`, "
                    f"`customer/BANK/PSEUDONYM`, `queue/BANK/USD` or `calendar/USD`. {NEEDED}"
                ),
            ),
            READ,
        ),
        refusals=(*LOOKUP, RejectReason.FOREIGN_ACCOUNT),
    ),
)
