// The directory of the banks that can be verified offline.

/** Returns the founding banks as { id, name, keys, threshold, isFounder }. */
export const listKnownBanks = ({ genesis }) => genesis.participants.map((bank) => ({ ...bank, isFounder: true }));
