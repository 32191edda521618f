"""``gorilla`` with a bug: it lets the lock go with its command, to see that it is found out."""

from gorilla.cli.__main__ import main
from gorilla.cli.run.plan import Leftovers

if __name__ == "__main__":
    Leftovers.stops_waiting = lambda _leftovers, _now_s: True
    main()
