"""What `tallystick bank check` says that each person can do alone.

It describes the ledger and the screening log, and reports where `bank.toml` promises more.
"""

from collections.abc import Iterator

from tallystick.deploy.bank.ledger_checks import APPROVE, SCREEN, LedgerState, Result
from tallystick.deploy.bank.settings import BankSettings
from tallystick.deploy.doctor.findings import error_finding, ok_finding
from tallystick.services.compliance.screening.policy import Policy


def check_staff(
    state: LedgerState, policy: Policy, settings: BankSettings, setup: str
) -> Iterator[Result]:
    """Yield a line for each person, and each control that `bank setup` has yet to apply."""
    limits = "; ".join(
        f"{entry.per_payment:,} {entry.asset} per payment and {entry.per_day:,} a day"
        for entry in state.allowances
    )
    limits = limits if state.account.threshold > 1 else "any amount"
    payers = set()
    for name, key in settings.account_signers.items():
        power = (
            "decline a payment, or add the second signature to the gateway's or a colleague's, "
            "for any amount and for a change of keys or limits"
        )
        if limits and bytes.fromhex(key) in (state.limit_signers or state.account.keys):
            payers.add(name)
            power = f"pay {limits}, cancel held and queued payments, {power}"
        yield (), ok_finding("alone", f"{name} can {power}.")
    for names, power in (
        (settings.reviewers, _describe_reviewer(state)),
        (settings.readers, "only read"),
        (["The operator"], _describe_operator(policy, limits or "nothing")),
        (["A root key"] if state.root_account.threshold == 1 else [], "replace any account's keys"),
    ):
        yield from (((), ok_finding("alone", f"{name} can {power}.")) for name in names)
    if names := sorted(payers ^ set(settings.payers)):
        message = f"The ledger and `payers` differ on whether {', '.join(names)} can pay alone."
        yield (APPROVE,), error_finding("four eyes", message, setup)
    signers = set(policy.reviewers.values())
    if not policy.settings.four_eyes or signers != set(state.reviewer_keys):
        message = "Screening decisions do not need the signatures of the ledger's reviewers."
        yield (SCREEN,), error_finding("four eyes", message, setup)


def _describe_reviewer(state: LedgerState) -> str:
    amounts = " or ".join(f"{limit:,} {code}" for code, limit in state.two_reviewers_above.items())
    powers = {
        f"release a held payment up to {amounts or 'any amount'}": True,
        "deny a held payment, reorder or cancel a queued one": True,
        "freeze a customer or the whole settlement account": True,
        "lift a block": not amounts,
        "change the bank's rules": not state.has_limit_author,
    }
    return ", ".join(power for power, has_it in powers.items() if has_it) + ", and confirm a hit"


def _describe_operator(policy: Policy, limits: str) -> str:
    screening = "remove a list until `bank setup` has started the screening log"
    if policy.is_started:
        remaining = max(0, policy.settings.removal_allowance - policy.removed_count)
        screening = f"withhold a list's update, and remove {remaining} more list entries"
    return (
        f"issue tokens, {screening}. Anyone who runs a service can use its key: the gateway's pays "
        f"{limits}, and the attester's reports a payment as clear and lifts its own blocks"
    )
