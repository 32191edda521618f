"""``gorillad`` with a planted bug: an entry that names the lock ``poison`` raises."""

import sys

from gorilla.daemon.__main__ import main
from gorilla.domain.table import LockTable

_apply = LockTable.apply


def apply_or_fail(table, entry):
    applied = _apply(table, entry)
    if "'poison'" in repr(entry):
        raise KeyError(17)
    return applied


if __name__ == "__main__":
    LockTable.apply = apply_or_fail
    sys.exit(main())
