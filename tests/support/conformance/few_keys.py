"""``gorillad`` with room for so few idempotency keys that a test can use them up."""

import sys

from msgspec.structs import force_setattr

from gorilla.daemon.__main__ import main
from gorilla.domain.limits import BOUNDS

if __name__ == "__main__":
    force_setattr(BOUNDS, "keys", 2000)
    sys.exit(main())
