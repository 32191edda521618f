"""``gorilla`` with a planted bug: it releases the lock before leftover processes exit."""

from gorilla.cli.__main__ import main
from gorilla.cli.run.plan import LeftoverProcessTracker

if __name__ == "__main__":
    LeftoverProcessTracker.should_stop_waiting = lambda _leftovers, _now_s: True
    main()
