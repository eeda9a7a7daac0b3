"""Signs and publishes the reserve statement for the latest reconciled camt.053."""

from pathlib import Path

import structlog

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError, require_present
from tallystick.services.reserve.config import ReserveConfig
from tallystick.services.reserve.survey import Survey
from tallystick.services.reserve.worker import ReserveWorker
from tallystick.wallet.core.reserve_statement import (
    ReserveReport,
    ReserveStatement,
    encode_reserve_statement,
    format_statement_name,
    verify_reserve_statement,
)

log = structlog.get_logger("reserve")


def is_statement_due(config: ReserveConfig, survey: Survey) -> bool:
    """Return whether a camt.053 is reconciled, and no statement of its date or later exists."""
    path = _locate_statement(config, survey)
    if not survey.closing.page_hashes or path.exists():
        return False
    pattern = path.name.replace(str(survey.closing.day), "*")
    return all(other < path for other in config.statements.glob(pattern))


async def publish_statement(worker: ReserveWorker, survey: Survey) -> None:
    """Publish a statement if one is due, and if no transaction is changing its totals."""
    config = worker.config
    if survey.stop_reasons or not is_statement_due(config, survey):
        return
    # A survey reads the ledger at several heights, so only two equal ones are consistent.
    confirmation = await worker.take_survey()
    if confirmation.stop_reasons or confirmation.position != survey.position:
        return
    report, supply = _build_report(config, survey), survey.supply
    marker = await worker.ledger.mark(report.digest, report.digest)
    receipt = require_present(marker.receipt, "a marker has no receipt")
    statement = ReserveStatement(report, supply.asset_proof, supply.role_proof, receipt)
    if not (result := verify_reserve_statement(statement, worker.ledger.genesis)).ok:
        raise OperationalError(f"the new reserve statement is {result}")
    config.statements.mkdir(parents=True, exist_ok=True)
    # The dated file comes last, because it ends the retries.
    latest = config.statements / format_statement_name(config.asset)
    for path in latest, _locate_statement(config, survey):
        write_output(path, encode_reserve_statement(statement))
        path.chmod(0o644)
    log.info("statement published", day=str(report.day))


def _locate_statement(config: ReserveConfig, survey: Survey) -> Path:
    return config.statements / format_statement_name(config.asset, survey.closing.day)


def _build_report(config: ReserveConfig, survey: Survey) -> ReserveReport:
    closing, position, supply = survey.closing, survey.position, survey.supply
    return ReserveReport(
        asset=config.asset,
        decimals=supply.asset.exponent,
        day=closing.day,
        issuer=supply.asset.issuer,
        issuer_account=bytes.fromhex(config.account),
        withdrawal_bic=config.withdrawal_bic,
        backing_account=config.backing_account,
        page_hashes=closing.page_hashes,
        closing_minor=closing.balance_minor,
        later_entries_minor=position.backing_minor - closing.balance_minor,
        height=supply.asset_proof.block.header.height,
        supply_minor=position.supply_minor,
        unissued_minor=position.unissued_minor,
        unpaid_minor=position.unpaid_minor,
        surplus_minor=position.surplus_minor,
    )
