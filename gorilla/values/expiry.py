"""When the end of a certificate, or of a CA above it, calls for a warning."""

import math
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

EXPIRY_WARNING_PERIOD: Final = timedelta(days=30)


class ChainLink(NamedTuple):
    """The validity of one certificate in a chain."""

    ends_at: datetime
    lifetime_s: float = math.inf
    is_ca: bool = False
    subject: str = ""
    """The certificate's subject, if it is known."""

    def is_expiring(self, now: datetime) -> bool:
        """Return whether the end is near or past.

        Only the last quarter of the lifetime counts: tools renew short-lived certificates earlier.
        """
        left = self.ends_at - now
        return left < EXPIRY_WARNING_PERIOD and left.total_seconds() <= self.lifetime_s / 4


def find_most_urgent_link(chain: Sequence[ChainLink], now: datetime) -> ChainLink:
    """Return the earliest link that is expiring, or else the earliest of all.

    So a short-lived certificate can't hide the end of its CA. If both end together, the CA is
    returned, because a renewal would not help.
    """
    return min(chain, key=lambda link: (not link.is_expiring(now), link.ends_at, not link.is_ca))
