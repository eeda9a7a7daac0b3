"""Collects a joint governor's signatures for the launch, through the exchange folder.

The coordinator proposes the protocol upgrades and the replacement of the governor's seed, and signs
them. The proposal contains the new seed, so it is encrypted for each key holder. A key holder signs
only those two kinds of transaction, and only if the coordinator has.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

from tallystick.common.errors import OperationalError
from tallystick.deploy.founding.assembly import Founding
from tallystick.deploy.founding.charter import GOVERNOR
from tallystick.deploy.founding.exchange import (
    find_files_by_format,
    publish_document,
    read_document,
)
from tallystick.deploy.founding.party_folder import KeySigner, PartyFolder, sign_digest
from tallystick.network.wire import bounds
from tallystick.network.wire.party_descriptor import KeySignature
from tallystick.network.wire.transactions import RaiseLevel, ReplaceSeed
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import approvals
from tallystick.wallet.core.approvals import Approval
from tallystick.wallet.errors import NotSent

TRANSACTIONS_MAX: Final = 64
"""Maximum transactions in a proposal: one per protocol level, and one for the seed."""


class Proposal(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick/governor-proposal"]
    version: Literal[1]
    sealed: Annotated[tuple[bytes, ...], Meta(max_length=bounds.SIGNATURES_MAX)]
    """For each key holder, a sealed box with one approval file per line."""


class HolderSignatures(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick/governor-signatures"]
    version: Literal[1]
    signatures: Annotated[tuple[KeySignature, ...], Meta(max_length=TRANSACTIONS_MAX)]


@dataclass(frozen=True, slots=True)
class KeyHolder:
    """One party's side of the exchange of signatures."""

    folder: PartyFolder
    founding: Founding
    exchange: Path
    signer: KeySigner

    def propose(self, transactions: Sequence[Approval]) -> None:
        """Publish transactions that this party, the coordinator, has signed."""
        plaintext = b"".join(map(approvals.to_bytes, transactions))
        sealed = tuple(
            bytes(SealedBox(PublicKey(descriptor.encryption_key)).encrypt(plaintext))
            for descriptor in self.founding.descriptors
            if descriptor.encryption_key is not None
        )
        proposal = Proposal("tallystick/governor-proposal", 1, sealed)
        publish_document(self.exchange / "governor-proposal.json", proposal)

    def read_proposal(self, wallet: Wallet) -> list[Approval]:
        """Return the transactions of the coordinator's latest proposal, if there is one."""
        return max(self._iter_proposals(wallet), key=_find_deadline_ms, default=[])

    def sign_proposal(self, wallet: Wallet) -> bool:
        """Publish this party's signatures. Return False if there is no proposal."""
        proposal = self.read_proposal(wallet)
        unsigned = [
            approval
            for approval in self.add_published_signatures(proposal)
            if self.signer.key not in dict(approval.signatures)
        ]
        if unsigned:
            signatures = tuple(sign_digest(entry.digest, [self.signer])[0] for entry in proposal)
            document = HolderSignatures("tallystick/governor-signatures", 1, signatures)
            publish_document(
                self.exchange / f"{self.folder.name}.governor-signatures.json", document
            )
        return bool(proposal)

    def add_published_signatures(self, proposal: Sequence[Approval]) -> list[Approval]:
        """Return the proposal with every valid signature in the exchange folder."""
        signed = list(proposal)
        for path in find_files_by_format(self.exchange, "governor-signatures"):
            document = read_document(path, HolderSignatures, "a file of signatures")
            for index, entry in enumerate(document.signatures[: len(signed)]):
                with suppress(NotSent):  # a signature for an earlier proposal
                    signed[index] = approvals.add_signature(
                        signed[index], entry.key, entry.signature
                    )
        return signed

    def _iter_proposals(self, wallet: Wallet) -> Iterator[list[Approval]]:
        box = SealedBox(PrivateKey(self.folder.encryption_key_file.read_bytes()))
        for path in find_files_by_format(self.exchange, "governor-proposal"):
            for ciphertext in read_document(path, Proposal, "a proposal").sealed:
                try:
                    lines = box.decrypt(ciphertext).splitlines()[:TRANSACTIONS_MAX]
                except CryptoError:
                    continue  # sealed for another key holder
                proposal = [approvals.from_bytes(line, wallet.digester) for line in lines]
                for approval in proposal:
                    self._check_proposed_transaction(approval, wallet, path)
                yield proposal

    def _check_proposed_transaction(self, approval: Approval, wallet: Wallet, path: Path) -> None:
        charter, transaction = self.founding.charter, approval.transaction
        coordinator = self.founding.get_descriptor(charter.coordinator.name)
        if coordinator.governor_key not in dict(approval.signatures):
            raise OperationalError(f"{path} is not signed by {coordinator.name}; delete it")
        account = wallet.terms.root_account(GOVERNOR)
        is_upgrade = isinstance(transaction, RaiseLevel) and transaction.level <= charter.level
        is_seed = isinstance(transaction, ReplaceSeed) and transaction.holder == account
        if transaction.account != account or not (is_upgrade or is_seed):
            raise OperationalError(
                f"{path} contains a {type(transaction).__name__} transaction that is not part of "
                "the launch, so it was not signed"
            )


def _find_deadline_ms(proposal: Sequence[Approval]) -> int:
    return max((approval.transaction.valid_until_ms for approval in proposal), default=0)
