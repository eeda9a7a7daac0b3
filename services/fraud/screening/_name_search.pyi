def find_similar(tables: tuple[bytes, bytes, bytes], query: str, edits_max: int, /) -> bytes: ...
def select_pairs(
    groups: list[tuple[int, bytes, bytes]],
    slots: bytes,
    word_count: int,
    rank_max: int,
    unpaired_cost: float,
    budget: float,
    /,
) -> bytes: ...
