"""Mutants that trust a field which no signature covers, or let a bad copy block a good one."""

import pytest

from tallystick.consensus.accountability import rollback_detection
from tallystick.node.core import recovery
from tallystick.node.core.ledger import block_data
from tallystick.node.core.proposals.validation import ProposalValidator
from tests.mutants.killers import make_seed_killer, make_test_killer
from tests.mutants.planted import mutant
from tests.unit.consensus.pbft import test_rollback_detection
from tests.unit.node.core import test_malicious_validator

FALSE_LIST_TEST = test_malicious_validator.test_false_list_of_ids_does_not_stop_network


@mutant(make_test_killer(FALSE_LIST_TEST, "root alone", 3))
def keeps_first_list_that_matches_root(patch: pytest.MonkeyPatch) -> None:
    """Keep the first list of ids for a block hash, although it may be abridged."""

    def cache(validator: ProposalValidator, block_hash, data, *, needed: bool) -> None:
        if block_hash not in validator.uncommitted:
            original(validator, block_hash, data, needed=needed)

    original = ProposalValidator.cache
    patch.setattr(ProposalValidator, "cache", cache)


@mutant(make_test_killer(FALSE_LIST_TEST, "unrelated", 3), make_seed_killer(900_040))
def keeps_first_list_without_checking_it(patch: pytest.MonkeyPatch) -> None:
    """Accept any list of ids with a block and keep the first, so that a leader can stop the network
    by sending one validator a false list.
    """
    for module in (block_data, recovery):
        patch.setattr(module, "has_matching_ids", lambda data: len(data.ids) % 32 == 0)
    keeps_first_list_that_matches_root(patch)


@mutant(
    make_test_killer(
        test_rollback_detection.test_own_view_change_with_added_height_does_not_halt_node
    ),
)
def believes_unsigned_fields_of_its_own_statements(patch: pytest.MonkeyPatch) -> None:
    """Look up a view change in the guard at a height that a peer added, and halt."""
    patch.setattr(rollback_detection, "has_unsigned_fields", lambda *_: False)
