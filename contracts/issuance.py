"""The contract that issues new units of an asset to an account.

Only the asset's issuer can issue, and only up to the supply cap. The cap is below 2**63, so
balances cannot overflow. AML rules do not run, because they limit payers and an issuance has no
payer. Redemption is not implemented.
"""

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.authorization import may_issue
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.wire.transactions import Issue


def issue(working: WorkingSet, transaction: Issue, issuer: Account) -> Decision:
    """Credit a newly issued amount to the creditor's account.

    Rejects with the first that applies of UNKNOWN_ASSET, NOT_ISSUER, UNKNOWN_CREDITOR and
    SUPPLY_CAP.
    """
    code, amount_minor = transaction.asset, transaction.amount_minor
    asset = working.assets[code]
    if asset is None:
        return outcomes.UNKNOWN_ASSET
    if not may_issue(issuer, asset):
        return outcomes.NOT_ISSUER
    creditor = working.accounts[transaction.creditor]
    if creditor is None:
        return outcomes.UNKNOWN_CREDITOR
    supply_minor = asset.supply_minor + amount_minor
    if supply_minor > asset.supply_cap_minor:
        return outcomes.SUPPLY_CAP

    creditor.set_balance(code, creditor.balance(code) + amount_minor)
    working.changed[transaction.creditor] = creditor
    working.assets[code] = replace(asset, supply_minor=supply_minor)
    working.issued[code] = working.issued.get(code, 0) + amount_minor
    return outcomes.SETTLED
