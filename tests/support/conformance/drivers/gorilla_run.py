"""The driver of ``gorilla run``. With the argument ``work``, it is the command that is run."""

import json
import os
import select
import sys
import time
from datetime import datetime

SAMPLE_S = 1
WORK_FAILED = 42
GORILLA = os.path.join(os.path.dirname(sys.executable), "gorilla")  # noqa: PTH118, PTH120 - starts sooner
ERRORS = {
    0: None,
    69: "Unavailable",
    75: "OutcomeUnknown",
    79: "LockLost",
    WORK_FAILED: "WorkError",
}
FLAGS = {
    "wait": "--wait",
    "limit": "--limit",
    "owner": "--owner",
    "reason": "--reason",
    "label": "--once-for",
    "once_per": "--once-per",
    "schedule": "--schedule",
    "time_zone": "--time-zone",
    "started_at": "--started-at",
    "attempts": "--attempts",
}


def report(program, event, **fields):
    line = {"program": program, "event": event, "at": time.monotonic(), **fields}
    os.write(1, json.dumps(line).encode() + b"\n")


def report_exit(program, event, code, message):
    report(program, event, error=ERRORS.get(code, f"exit code {code}"), message=message[-1000:])


def work(program):
    """Report for as long as this process lives; it has no ``remaining()``."""
    due_at = os.environ.get("GORILLA_DUE_AT")
    report(
        program,
        "started",
        remaining=None,
        checkpoint=json.loads(os.environ.get("GORILLA_CHECKPOINT", "null")),
        checkpoint_is_current=os.environ.get("GORILLA_CHECKPOINT_IS_CURRENT") == "1",
        label=os.environ.get("GORILLA_ONCE_FOR"),
        due_at=due_at and datetime.fromisoformat(due_at).timestamp(),
    )
    commands = open(0, "rb", buffering=0)  # noqa: SIM115 - unbuffered, for select
    while True:
        command = {"do": "sample"}
        if select.select([commands], [], [], SAMPLE_S)[0]:
            command = json.loads(commands.readline() or sys.exit(1))
        match command["do"]:
            case "sample":
                report(program, "sample", remaining=None)
            case "save":
                save(program, command["value"])
            case "stop":
                trap_and_send_sigterm(program, command["pid"])
            case "end":
                time.sleep(command["block"])
                report(program, "sample", remaining=None)
                report(program, "finished", failed=command["fail"])
                os._exit(WORK_FAILED if command["fail"] else 0)


def trap_and_send_sigterm(program, gorilla_pid):
    """Have ``gorilla run`` get SIGTERM, which this command traps; it will still exit with 0."""
    import signal  # noqa: PLC0415 - most commands never need it

    signal.signal(signal.SIGTERM, lambda *_: report(program, "stopping"))
    os.kill(gorilla_pid, signal.SIGTERM)


def save(program, value):
    import subprocess  # noqa: PLC0415 - most commands never need it

    words = [GORILLA, "checkpoint", "save", value if isinstance(value, str) else json.dumps(value)]
    if "GORILLA_LOCK_TOKEN" in os.environ:  # as in a container, which can't reach the socket
        os.environ.pop("GORILLA_RUN_SOCKETS", None)
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    report_exit(program, "saved", done.returncode, done.stderr)


def arguments(command):
    first, *others = command["resources"]
    words = [first, "--quiet"]
    for other in others:
        words += ["--and" if command["take"] == "all" else "--or", other]
    for name, flag in FLAGS.items():
        if name in command:
            words += [flag, str(command[name])]
    if timeout := command.get("session", command.get("timeout")):
        words += ["--timeout", str(timeout), "--kill-after", "0.5"]
    words += ["--shared"] * (command.get("mode") == "shared")
    words += ["--session"] * ("session" in command)
    words += ["--skip-overdue"] * ("skip_overdue" in command)
    return words + ["--pass-token"] * ("pass_token" in command)


def serve():
    import contextlib  # noqa: PLC0415 - the command needs none of these
    import signal  # noqa: PLC0415
    import subprocess  # noqa: PLC0415
    import threading  # noqa: PLC0415

    def follow(program, process):
        lines = []
        for line in process.stderr:
            lines.append(line.decode())
            report(program, "warning", message=lines[-1][:1000])
        report_exit(program, "ended", process.wait(), "".join(lines))

    signal.signal(signal.SIGINT, signal.default_int_handler)  # so that no run inherits SIG_IGN
    environments, processes = {}, {}
    for line in sys.stdin:
        command = json.loads(line)
        program = command["program"]
        match command["do"]:
            case "open":
                settings = {
                    "GORILLA_ENDPOINTS": command["endpoint"],
                    "GORILLA_TOKEN": command["token"],
                    "GORILLA_WAIT_SLICE": command["slice"],
                }
                environments[program] = os.environ | {k: str(v) for k, v in settings.items() if v}
                report(program, "opened", pid=None)
            case "hold":
                itself = [sys.executable, "-I", "-S", __file__, "work", program]
                process = processes[program] = subprocess.Popen(
                    [GORILLA, "run", *arguments(command), "--", *itself],
                    env=environments[program] | command.get("environment", {}),
                    stdin=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                    bufsize=0,
                )
                report(program, "spawned", pid=process.pid)
                threading.Thread(target=follow, args=[program, process], daemon=True).start()
            case "interrupt":
                processes[program].send_signal(signal.SIGINT)
            case "close":
                if process := processes.pop(program, None):
                    process.kill()
                    process.stdin.close()
                report(program, "closed", error=None)
            case _:
                process = processes[program]
                with contextlib.suppress(BrokenPipeError):  # the command was ended
                    process.stdin.write(json.dumps(command | {"pid": process.pid}).encode() + b"\n")
    for process in processes.values():
        process.kill()
    os._exit(0)


if __name__ == "__main__":
    if sys.argv[1:2] == ["work"]:
        work(sys.argv[2])
    else:
        serve()
