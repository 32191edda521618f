"""``gorilla`` with a planted bug: it kills a command a moment too late."""

from gorilla.cli.__main__ import main
from gorilla.cli.run.plan import TerminationPlan, TerminationTiming

LATE_S = 1.0


def sigkill_time_s(_timing: TerminationTiming, deadline_s: float) -> float:
    return deadline_s + LATE_S


def late_kill_s(plan: TerminationPlan) -> float:
    return plan.deadline_s + LATE_S


if __name__ == "__main__":
    TerminationTiming.sigkill_time_s = sigkill_time_s
    TerminationPlan._sigkill_time_s = late_kill_s
    main()
