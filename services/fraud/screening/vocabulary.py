"""Words and letters that name matching treats specially. All words are in normalized form."""

from typing import Final


def _parse_word_set(text: str) -> frozenset[str]:
    return frozenset(text.split())


def _parse_mapping(text: str) -> dict[str, str]:
    return dict(pair.split("=") for pair in text.split())


LEGAL_FORMS: Final = _parse_word_set("""
    ab ag aktiengesellschaft ao aps bhd bv cia cjsc co comp compania company corp corpn corporation
    coy cv eirl fzc fzco fze gmbh inc incorp incorporated jsc kft kg limitada limited llc llp lp ltd
    ltda nv oao ojsc ooo oy oyj pao pjsc plc private pte pty pvt sa sac sal sarl sas scs sdn sl spa
    srl sro zao
""")
LEGAL_PHRASES: Final = (
    "(?:open |closed |public )?(?:joint|jt) (?:stock|stk) co(?:mp|mpany)?",
    "(?:limited|ltd) liab(?:ility)? co(?:mp|mpany)?",
    "public (?:limited|ltd) co(?:mp|mpany)?",
    "free zone (?:establishment|company)",
    "sociedad (?:de responsabilidad )?limitada",
    "gesellschaft mit beschrankter haftung",
    "(?:otkrytoe |zakrytoe |publichnoe )?aktsionernoe obshchestvo",
    "obshchestvo s ogranichenno[iy] otvetstvennost[iy]u",
    "sociedad anonima(?: de capital variable)?",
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
BRANCH_WORDS: Final = _parse_word_set("""
    agence agencia br branch filial filiale headquarters hq niederlassung office oficina succursale
    sucursal zweigniederlassung
""")
"""Words which show that the end of a name denotes a branch."""

ABBREVIATED_WORDS: Final = BUSINESS_WORDS | _parse_word_set("""
    academy administracion administration administradora aeronautical agency agricola agricultural
    agriculture agropecuaria aircraft airlines airways america american associated associates
    association asociacion authority automotive aviation banco banking brigade brothers builders
    building bureau business center central centre chemical chemicals comercial comercializadora
    commerce commission committee communication communications consolidated construccion
    construcciones construction constructora consultancy consultants consulting contracting
    contractors cooperative corporacion corporativo council credit defence defense department
    desarrollo desarrollos development distribucion distribuciones distribuidora distribution
    distributors division east eastern economic education electric electrical electronic electronics
    empresa energy engineering engineers equipment establishment european exchange exploration
    export exportaciones exportadora exports factory federal federation finance financial financiera
    foreign foundation fund fundacion government grupo hermanos hospital import importaciones
    importadora imports industria industrias industry information inmobiliaria institute institution
    insurance internacional inversiones islamic laboratories laboratorio laboratorios laboratory
    leasing logistics machine machinery maintenance management manufacturer manufacturers
    manufacturing marine maritime market marketing materials mechanical medical military mining
    ministry mount movement nacional navigation network north northern operadora operations
    organisation organizacion organization overseas partners partnership petrochemical petroleum
    pharmaceutical pharmaceuticals production products project projects promotora properties
    property regional representaciones republic research resources saint science sciences scientific
    securities security service servicios shipping sociedad societe society solutions south southern
    special supplies supply system systems technical technologies technology telecommunication
    telecommunications textile traders transport transportation transportes trust united universal
    university west western works
""")
"""Words whose beginning (`dev`) or contraction (`mgmt`) is read as their abbreviation."""
_MUHAMMAD: Final = "mohamad,mohamed,mohammad,mohammed,muhamad,muhamed,muhammad,muhammed"
ABBREVIATIONS: Final = _parse_mapping(f"""
    md={_MUHAMMAD} mhd={_MUHAMMAD} mohd={_MUHAMMAD} muhd={_MUHAMMAD} moh={_MUHAMMAD}
    abd=abdel,abdul chas=charles fco=francisco fdez=fernandez geo=george glez=gonzalez
    gpe=guadalupe hdez=hernandez jas=james ma=maria mtz=martinez rdz=rodriguez robt=robert
    thos=thomas wm=william bros=brothers cntre=centre ctre=centre gral=general hnos=hermanos
    gpo=grupo labs=laboratories,laboratorios svce=service svces=services ste=societe bco=banco
""")
"""The full forms of given names and of other words that those two rules do not cover."""
PINYIN_SYLLABLE: Final = (
    "(?:[zcs]h|[jqx](?=[iu])|[bpmfdtnlgkhrzcsyw])"
    "(?:iang|iong|uang|ang|eng|ian|iao|ing|ong|uai|uan|ai|an|ao|ei|en|ia|ie|in|iu|ou|ua|ue|ui|un|uo"
    "|[aeiou])"
)
"""A syllable of romanized Mandarin, as a regular expression."""

NUMBERS: Final = _parse_mapping("""
    one=1 two=2 three=3 four=4 five=5 six=6 seven=7 eight=8 nine=9 ten=10 eleven=11 twelve=12
    thirteen=13 fourteen=14 fifteen=15 sixteen=16 seventeen=17 eighteen=18 nineteen=19 twenty=20
    thirty=30 forty=40 fourty=40 fifty=50 sixty=60 seventy=70 eighty=80 ninety=90
""")

SOUNDS: Final = _parse_mapping("""
    shch=sh sch=sh tch=ch dzh=i dj=i kh=h gh=g ph=f th=t dh=d ck=k tz=s ts=s ou=u oo=u ee=i
    ae=a oe=o ue=u q=k w=v y=i j=i z=s x=ks
""")
"""Spellings that romanization systems use for the same sound, longest first."""
