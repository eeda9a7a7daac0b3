"""Asks a node which validators and joining nodes are able to vote. The response is not verified."""

from typing import Final

from tallystick.network.wire.validator_survey import ValidatorSurvey
from tallystick.wallet.core.quorum_forecast import is_in_current_epoch, reaches_current_quorum
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import read_json

SURVEY_TIMEOUT_S: Final = 20.0
"""Enough for a node to finish a running survey and then ours, if a peer responds to neither."""


async def fetch_validator_survey(endpoints: Endpoints, engine: str) -> ValidatorSurvey:
    """Return the survey of the first node that is connected to a quorum, or else of the first node
    that responds.

    Raises:
        WalletError: No node returned a usable survey. The message gives each node's reason.
    """
    partial_surveys = []
    failures = []
    for endpoint in endpoints.ordered():
        try:
            response = await endpoints.call(
                endpoint, "GET", "/v1/validators", timeout_s=SURVEY_TIMEOUT_S
            )
            survey = read_json(response, ValidatorSurvey)
        except Silent as silence:
            endpoints.silent(endpoint, silence)
            failures.append(str(silence))
        except WalletError as error:
            failures.append(f"{endpoint.name}: {error.message}")
        else:
            if not is_in_current_epoch(survey, engine):
                failures.append(f"{endpoint.name}: it has missed a validator set change")
            elif reaches_current_quorum(survey, engine):
                return survey
            else:
                partial_surveys.append(survey)
    if not partial_surveys:
        raise WalletError("; ".join(dict.fromkeys(failures)))
    return partial_surveys[0]
