"""Web interface of the books service, for treasurers, compliance officers and supervisors.
`routes` adds it to an aiohttp application.
"""

from tallystick.services.books.web.login_methods import SignIn, TokenSignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn

__all__ = ["IssuerSignIn", "SignIn", "TokenSignIn"]
