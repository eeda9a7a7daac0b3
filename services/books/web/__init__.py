"""Web interface of the books service, for treasurers, compliance officers and supervisors.
`add_pages` adds it to an aiohttp application.
"""

from tallystick.services.books.web.login_methods import SignIn, TokenSignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn
from tallystick.services.books.web.routes import add_pages

__all__ = ["IssuerSignIn", "SignIn", "TokenSignIn", "add_pages"]
