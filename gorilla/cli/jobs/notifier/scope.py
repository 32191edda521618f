"""The jobs that a notifier watches, and the links to them."""

import re
from typing import NamedTuple
from urllib.parse import quote, urlencode


class Scope(NamedTuple):
    """The jobs that a notifier watches, and the web page that shows them."""

    prefix: str
    page_url: str

    @property
    def list_url(self) -> str:
        query = f"?{urlencode({'prefix': self.prefix})}" if self.prefix else ""
        return f"{self.page_url}/#/jobs{query}"

    def link_job(self, name: str) -> str:
        # A chat would not take a final full stop or a tilde for a part of the link.
        path = re.sub(r"~|[._-]$", lambda mark: f"%{ord(mark[0]):X}", quote(name))
        return f"{self.page_url}/#/lock/{path}"


def name_scope(prefix: str) -> str:
    return f"Jobs below {prefix}" if prefix else "Jobs"
