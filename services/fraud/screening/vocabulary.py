"""Words and letters that name matching treats specially. All words are in normalized form."""

from typing import Final


def _parse_word_set(text: str) -> frozenset[str]:
    return frozenset(text.split())


def _parse_mapping(text: str) -> dict[str, str]:
    return dict(pair.split("=") for pair in text.split())


LEGAL_FORMS: Final = _parse_word_set("""
    ab ag aktiengesellschaft ao aps bhd bv cjsc co company corp corporation cv eirl fzc fzco fze
    gmbh inc incorporated jsc kft kg limited llc llp lp ltd ltda nv oao ojsc ooo oy oyj pao pjsc plc
    pte pty pvt sa sac sal sarl sas sdn spa srl sro zao
""")
LEGAL_PHRASES: Final = (
    "(?:open |closed |public )?joint stock company",
    "limited liability company",
    "public limited company",
    "gesellschaft mit beschrankter haftung",
    "(?:otkrytoe |zakrytoe |publichnoe )?aktsionernoe obshchestvo",
    "obshchestvo s ogranichenno[iy] otvetstvennost[iy]u",
    "sociedad anonima",
    "societe anonyme",
    "sp z oo",
    "sa de cv",
    "s de rl(?: de cv)?",
)
"""Legal forms of several words, as regular expressions."""
TITLES: Final = _parse_word_set("""
    dr frau haji hajji herr jr madame miss mme mr mrs ms mullah mv president prof shaikh shaykh
    sheikh sir sr
""")
PARTICLES: Final = _parse_word_set("""
    al and ben bin bint da de del der di dos du el et for ibn la le of the ul und van von y
""")
BUSINESS_WORDS: Final = _parse_word_set("""
    bank capital commercial enterprise enterprises general global group holding holdings industrial
    industries international investment investments national services trade trading
""")
"""Words that are common in the names of organizations, and so are weak evidence of a match."""

NUMBERS: Final = _parse_mapping("""
    one=1 two=2 three=3 four=4 five=5 six=6 seven=7 eight=8 nine=9 ten=10 eleven=11 twelve=12
    thirteen=13 fourteen=14 fifteen=15 sixteen=16 seventeen=17 eighteen=18 nineteen=19 twenty=20
    thirty=30 forty=40 fifty=50 sixty=60 seventy=70 eighty=80 ninety=90
""")

ROMANIZATION: Final = _parse_mapping("""
    æ=ae œ=oe ø=o đ=d ð=d þ=th ł=l ı=i ħ=h ə=e
    а=a б=b в=v г=g д=d е=e ж=zh з=z и=i к=k л=l м=m н=n о=o п=p р=r с=s т=t у=u ф=f х=kh ц=ts
    ч=ch ш=sh щ=shch ъ= ы=y ь= э=e ю=yu я=ya і=i є=ye ґ=g ј=j љ=lj њ=nj ћ=c ђ=dj џ=dz ѕ=dz
    ә=a ғ=g қ=k ң=n ө=o ұ=u ү=u һ=h ҳ=h ҷ=j
    α=a β=v γ=g δ=d ε=e ζ=z η=i θ=th ι=i κ=k λ=l μ=m ν=n ξ=x ο=o π=p ρ=r σ=s τ=t υ=y φ=f χ=ch
    ψ=ps ω=o
    ی=ي ى=ي ک=ك ة=ه ـ=
""")
"""Latin spellings of Cyrillic, Greek and special Latin letters, and one form per Arabic letter."""
LOOKALIKES: Final = _parse_mapping("в=b н=h р=p с=c у=y х=x ѕ=s β=b η=h ν=n ρ=p χ=x")
"""Letters that resemble a Latin letter other than their romanization, in lower or upper case."""
SOUNDS: Final = _parse_mapping("""
    shch=sh sch=sh tch=ch dzh=i dj=i kh=h gh=g ph=f th=t dh=d ck=k tz=s ts=s ou=u oo=u ee=i
    q=k w=v y=i j=i z=s x=ks
""")
"""Spellings that romanization systems use for the same sound, longest first."""
