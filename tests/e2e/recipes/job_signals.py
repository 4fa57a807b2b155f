"""Which process of a job hears which signal:  python3 -m tests.e2e.recipes.job_signals MMAPD [--previous MMAPD]

With `--previous`, both versions run the programs whose behaviour must not change, including a real PostgreSQL.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO

from tests.e2e.recipes.job_support import Case, await_listing, is_alive, run_cases, stat
from tests.e2e.recipes.network import isolate
from tests.support.checks import parse, select
from tests.support.commands import raise_loopback, run
from tests.support.nodes import Mmapd, free_port, wait_for

# Logs its process ID and each signal to the file of its first argument, until the file `finished` exists.
LISTENER = """
import os, signal, sys, time
def log(text):
    with open(sys.argv[1], "a") as file: print(text, file=file)
for name in sys.argv[2:]:
    signal.signal(signal.Signals[name], lambda number, _: log(signal.Signals(number).name))
log(os.getpid())
while not os.path.exists("finished"): time.sleep(0.05)
"""
LISTEN = f"{sys.executable} listener"
# A server that is not a shell, but starts its workers with one.
SERVER = f"import subprocess, sys; subprocess.Popen(sys.argv.pop(), shell=True)\n{LISTENER}"
NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")


def start(case: Case, script: str, *options: str) -> "subprocess.Popen[bytes]":
    case.write("listener", LISTENER)
    case.write("server", SERVER)
    return case.start(*options or ["--ttl=1h"], "--", "sh", "-c", script)


def pid_of(case: Case, name: str) -> int:
    return int(case.await_lines(name)[0])


def heard(case: Case, name: str) -> list[str]:
    return case.lines(name)[1:]


@contextmanager
def terminal(case: Case, script: str) -> Iterator[IO[bytes]]:
    """Runs a Bash script on a pseudoterminal, and yields its keyboard. The script must succeed."""
    case.write("listener", LISTENER)
    with (case.folder / "said").open("ab") as screen:
        shell = subprocess.Popen(["env", "--default-signal", "script", "-qec", script, "/dev/null"], cwd=case.folder,
                                 env=case.env | {"SHELL": "/bin/bash"}, stdin=subprocess.PIPE, stdout=screen, bufsize=0)
    assert shell.stdin
    yield shell.stdin
    assert shell.wait(60) == 0


def ctrl_c_arrives_once(pipe: str, case: Case) -> None:
    with terminal(case, f"trap : INT; {pipe} $MMAPD lock run $LOCK --ttl=1h -- {LISTEN} log SIGINT SIGUSR1") as keyboard:
        mmapctl = int(stat(int(stat(pid_of(case, "log"))[1]))[1])
        keyboard.write(b"\x03")
        case.await_lines("log", 2)
        # Signals are forwarded in order.
        os.kill(mmapctl, signal.SIGUSR1)
        assert case.await_lines("log", 3)[1:] == ["SIGINT", "SIGUSR1"]
        case.write("finished", "")


def standby_takes_over_after_an_oom_kill(case: Case) -> None:
    start(case, f"{LISTEN} worker SIGTERM & exec {LISTEN} log", "--ttl=10s")
    pid_of(case, "worker")
    os.kill(pid_of(case, "log"), signal.SIGKILL)
    assert case.start("--wait=50s", "--", "true").wait(60) == 0
    case.write("finished", "")


def background_process_stays(case: Case) -> None:
    assert start(case, f"{LISTEN} log SIGTERM & until [ -s log ]; do sleep 0.05; done").wait(60) == 0
    assert is_alive(pid_of(case, "log")) and not heard(case, "log")
    case.write("finished", "")


def server_below_a_trap_reloads(case: Case) -> None:
    job = start(case, f"trap : HUP; {LISTEN} log SIGHUP")
    pid_of(case, "log")
    job.send_signal(signal.SIGHUP)
    assert case.await_lines("log", 2)[1:] == ["SIGHUP"]
    case.write("finished", "")
    assert job.wait(60) == 0


def worker_below_a_trap_stops(case: Case) -> None:
    job = start(case, f"trap 'exit 1' HUP; {LISTEN} log")
    worker = pid_of(case, "log")
    job.send_signal(signal.SIGHUP)
    assert job.wait(60) == 1 and not is_alive(worker)


def systemd_signals_every_process(case: Case) -> None:
    job = start(case, f"echo $PPID >supervisor; setsid {LISTEN} outside SIGTERM & exec {LISTEN} log SIGTERM")
    supervisor, command, outside = (pid_of(case, name) for name in ("supervisor", "log", "outside"))
    for pid in job.pid, supervisor, command, outside:
        os.kill(pid, signal.SIGTERM)
    case.await_lines("log", 2)
    case.await_lines("outside", 2)
    os.kill(command, signal.SIGKILL)
    wait_for(lambda: job.poll() is not None or case.lines("said"), "mmapctl exits, or says for what it waits")
    assert len(heard(case, "log")) <= 2 and heard(case, "outside") == ["SIGTERM"]
    case.write("finished", "")
    job.wait(60)


def cleanup_is_not_interrupted(case: Case) -> None:
    case.write("worker", f"trap 'timeout 1h {LISTEN} cleanup SIGTERM; exit' TERM; echo >began; while :; do sleep 0.05; done")
    job = start(case, "trap 'until [ -s cleanup ]; do sleep 0.05; done; exit' TERM; sh worker & wait")
    case.await_lines("began")
    job.terminate()
    wait_for(lambda: "waiting for" in "".join(case.lines("said")), "mmapctl waits for the worker")
    assert not heard(case, "cleanup")
    case.write("finished", "")
    job.wait(60)


def master_keeps_control_of_its_workers(case: Case) -> None:
    job = start(case, f"{sys.executable} server log SIGTERM 'exec setsid {LISTEN} worker SIGTERM'; true")
    pid_of(case, "log")
    pid_of(case, "worker")
    job.terminate()
    wait_for(lambda: "waiting for" in "".join(case.lines("said")), "mmapctl waits for the master")
    assert (heard(case, "log"), heard(case, "worker")) == (["SIGTERM"], [])
    case.write("finished", "")
    job.wait(60)


def daemon_after_a_thread_dump_stays(case: Case) -> None:
    daemon = f"setsid {LISTEN} daemon SIGTERM & until [ -s daemon ]; do sleep 0.05; done"
    job = start(case, f"ulimit -c 0; trap 'dumped=1' QUIT; echo >began; until [ $dumped ]; do sleep 0.05; done; {daemon}")
    case.await_lines("began")
    job.send_signal(signal.SIGQUIT)
    assert job.wait(60) == 0 and is_alive(pid_of(case, "daemon")) and not heard(case, "daemon")
    case.write("finished", "")


def nohup_outlives_a_reload(case: Case) -> None:
    job = start(case, f"exec {sys.executable} server log SIGUSR1 \"trap '' USR1; echo \\$\\$ >helper; exec sleep 1000\"")
    _, helper = pid_of(case, "log"), pid_of(case, "helper")
    job.send_signal(signal.SIGUSR1)
    case.await_lines("log", 2)
    case.write("finished", "")
    assert job.wait(60) == 0 and is_alive(helper)


def postgresql(shell_line: str, case: Case) -> None:
    tools = max(Path("/usr/lib/postgresql").glob("*/bin"))
    port, nobody = free_port(), " ".join(NOBODY)
    options = f"-p {port} -k {case.folder} -h 127.0.0.1"
    psql = [f"{tools}/psql", "-qAt", "-h", "127.0.0.1", "-p", str(port), "-U", "nobody", "postgres"]
    run(*NOBODY, tools / "initdb", "--no-sync", "data", cwd=case.folder)

    def is_ready() -> bool:
        return subprocess.run([*psql, "-c", ""], capture_output=True, check=False).returncode == 0

    # SIGTERM lets sessions finish, unless they get it themselves.
    job = start(case, shell_line.format(f"{nobody} {tools}/postgres -D data {options}"))
    wait_for(is_ready, "PostgreSQL starts")
    session = subprocess.Popen(psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    assert session.stdin and session.stdout
    session.stdin.write(b"select 1;\n")
    assert session.stdout.readline() == b"1\n"
    job.terminate()
    wait_for(lambda: not is_ready(), "PostgreSQL shuts down")
    assert session.communicate(b"select 2;\n", 60)[0] == b"2\n"
    assert job.wait(60) == (0 if shell_line.startswith("exec") else 143)

    assert start(case, f"{nobody} {tools}/pg_ctl start -D data -o '{options}'").wait(60) == 0
    assert is_ready()
    run(*NOBODY, tools / "pg_ctl", "stop", "-D", "data", cwd=case.folder)


def reload_spares_workers_without_a_handler(case: Case) -> None:
    job = start(case, f"exec {sys.executable} server log SIGHUP '{LISTEN} handler SIGHUP & exec sh -c \"echo \\$\\$ >plain; exec sleep 1000\"'")
    _, _, plain = (pid_of(case, name) for name in ("log", "handler", "plain"))
    job.send_signal(signal.SIGHUP)
    case.await_lines("log", 2)
    case.await_lines("handler", 2)
    assert is_alive(plain)
    # The signal may have been a hang-up after all.
    case.write("finished", "")
    assert job.wait(60) == 0 and not is_alive(plain)


def job_signals_its_parent(case: Case) -> None:
    assert start(case, "(kill $PPID); sleep 1000").wait(60) == 143


def survivor_of_sigquit_gets_sigterm_later(case: Case) -> None:
    job = start(case, f"ulimit -c 0; {LISTEN} log SIGQUIT SIGTERM; true")
    pid_of(case, "log")
    sent = time.monotonic()
    job.send_signal(signal.SIGQUIT)
    assert case.await_lines("log", 3)[1:] == ["SIGQUIT", "SIGTERM"] and time.monotonic() - sent >= 5
    case.write("finished", "")
    assert job.wait(60) == 131


def ctrl_c_after_a_prompt_stops_the_workers(case: Case) -> None:
    case.write("job", f"trap 'exit 130' INT; read answer </dev/tty; timeout 1h {LISTEN} worker & wait")
    with terminal(case, "echo | $MMAPD lock run $LOCK --ttl=1h -- sh job; [ $? = 130 ]") as keyboard:
        keyboard.write(b"secret\n")
        worker = pid_of(case, "worker")
        keyboard.write(b"\x03")
    assert not is_alive(worker)


def prompt_gets_the_terminal(wrapper: str, case: Case) -> None:
    ask = f"{wrapper} sh -c 'read answer </dev/tty; echo $answer $(cat) >>log'"
    with terminal(case, f"echo piped | $MMAPD lock run $LOCK --ttl=1h -- {ask}; read later; echo $later >>log") as keyboard:
        keyboard.write(b"secret\nagain\n")
    assert case.lines("log") == ["secret piped", "again"]


def ctrl_z_returns_to_the_shell(case: Case) -> None:
    ask = "sh -c 'for _ in 1 2; do read answer </dev/tty; echo $answer >>log; done'"
    with terminal(case, f"set -m; echo | $MMAPD lock run $LOCK --ttl=1h -- {ask}; echo shell >>log; fg") as keyboard:
        keyboard.write(b"first\n")
        case.await_lines("log")
        keyboard.write(b"\x1a")
        case.await_lines("log", 2)
        keyboard.write(b"second\n")
    assert case.lines("log") == ["first", "shell", "second"]


def children_on_a_terminal_are_stopped(case: Case) -> None:
    script = f"echo $$ >command; {LISTEN} worker; true"
    with terminal(case, f"$MMAPD lock run $LOCK --ttl=1h -- sh -c '{script}'; [ $? = 137 ]"):
        worker = pid_of(case, "worker")
        os.kill(pid_of(case, "command"), signal.SIGKILL)
    assert not is_alive(worker)


def unstoppable_process_is_named(case: Case) -> None:
    # Without CAP_KILL, root cannot signal another user's process.
    job = case.start("--ttl=10s", "--", "sh", "-c", f"{' '.join(NOBODY)} sh -c 'echo $$ >worker; exec sleep 1000'; true",
                     launcher=("setpriv", "--bounding-set=-kill"))
    worker = pid_of(case, "worker")
    case.evict()
    assert job.wait(60) == 5
    message = case.lines("said")[-1]
    assert f"process {worker} (" in message and "was stopped" not in message and is_alive(worker)


def other_children_of_mmapctl_survive(case: Case) -> None:
    helper = ("sh", "-c", 'sleep 1000 & echo $! >helper; exec "$@"', "sh")
    job = case.start("--ttl=1h", "--", "sh", "-c", "kill -KILL $PPID; sleep 1000", launcher=helper)
    assert job.wait(60) == 1 and is_alive(pid_of(case, "helper"))


def slow_worker_in_another_group_saves_its_work(case: Case) -> None:
    # A worker that a deadline would kill never writes its last line.
    save = """trap "" TERM; sleep 12; echo >saved; exit"""
    case.write("worker", f"trap '{save}' TERM; echo >began; while :; do sleep 0.05; done")
    job = start(case, "timeout 1h sh worker; true", "--ttl=10s")
    case.await_lines("began")
    job.terminate()
    assert job.wait(60) == 143 and case.lines("saved")


def hidden_process_keeps_the_lock(case: Case) -> None:
    # PR_SET_DUMPABLE: `hidepid` hides such a process even from its own user.
    case.write("hidden", f"import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)\n{LISTENER}")
    case.binary = Path(shutil.copy(case.binary, case.folder))
    hide = ("unshare", "--mount", "sh", "-c", 'mount -t proc -o hidepid=2 proc /proc && exec "$@"', "-", *NOBODY)
    job = case.start("--ttl=1h", "--", "sh", "-c", "/usr/bin/python3 hidden log SIGTERM; true", launcher=hide)
    worker = pid_of(case, "log")
    job.terminate()
    wait_for(lambda: job.poll() is not None or "waiting for" in "".join(case.lines("said")), "mmapctl exits, or waits")
    assert job.poll() is None and heard(case, "log") == ["SIGTERM"]
    case.write("finished", "")
    assert job.wait(60) == 143 and not is_alive(worker)


@contextmanager
def interactive_bash(case: Case, line: str) -> Iterator[None]:
    """Types a line into Bash, and closes its terminal afterwards, as when an SSH connection ends."""
    master, slave = os.openpty()
    take_terminal = f"import fcntl, os, sys; fcntl.ioctl(0, {termios.TIOCSCTTY}, 0); os.execvp('env', sys.argv)"
    shell = subprocess.Popen([sys.executable, "-c", take_terminal, "--default-signal", "bash", "--norc", "-i"], cwd=case.folder,
                             env=case.env | {"HISTFILE": ""}, stdin=slave, stdout=slave, stderr=slave, start_new_session=True)
    os.close(slave)
    os.write(master, f"{line}\n".encode())
    yield
    os.close(master)
    shell.wait(60)


def hangup_stops_a_job_below_make(ending: str, case: Case) -> None:
    case.write("listener", LISTENER)
    case.write("Makefile", f"all:\n\t@echo $$PPID >make; exec {LISTEN} log\n")
    with interactive_bash(case, f"$MMAPD lock run $LOCK --ttl=1h -- make </dev/null {ending}"):
        worker = pid_of(case, "log")
        mmapctl = int(stat(int(stat(pid_of(case, "make"))[1]))[1])
    wait_for(lambda: not is_alive(worker) and not is_alive(mmapctl), "the job and mmapctl exit")


def disowned_job_is_reloaded(case: Case) -> None:
    case.write("server", SERVER)
    job = f"{sys.executable} server log SIGHUP 'echo $$ >plain; exec sleep 1000'"
    with interactive_bash(case, f"$MMAPD lock run $LOCK --ttl=1h -- {job} </dev/null &>said & disown; echo $! >mmapctl"):
        _, plain, mmapctl = (pid_of(case, name) for name in ("log", "plain", "mmapctl"))
    # The two seconds count from the moment at which the supervisor notices.
    await_listing(int(stat(pid_of(case, "log"))[1]))
    time.sleep(2)
    os.kill(mmapctl, signal.SIGHUP)
    assert case.await_lines("log", 2)[1:] == ["SIGHUP"] and is_alive(plain)
    case.write("finished", "")
    wait_for(lambda: not is_alive(mmapctl), "mmapctl exits")


def command_inherits_no_socket(case: Case) -> None:
    assert start(case, "ls -l /proc/$$/fd").wait(60) == 0
    assert "0 -> /dev/null" in (descriptors := "".join(case.lines("said"))) and "socket:" not in descriptors


UNCHANGED: dict[str, Callable[[Case], None]] = {
    "Ctrl-C on a terminal": partial(ctrl_c_arrives_once, ""),
    "Ctrl-C with piped input": partial(ctrl_c_arrives_once, "echo |"),
    **{it.__name__: it for it in (standby_takes_over_after_an_oom_kill, background_process_stays, server_below_a_trap_reloads,
                                  worker_below_a_trap_stops, systemd_signals_every_process, cleanup_is_not_interrupted,
                                  master_keeps_control_of_its_workers, daemon_after_a_thread_dump_stays,
                                  nohup_outlives_a_reload, command_inherits_no_socket)},
}
POSTGRESQL = {f"PostgreSQL in `{line}`": partial(postgresql, line) for line in ("exec {}", "{}; true")}
CORRECTED: dict[str, Callable[[Case], None]] = {
    **{it.__name__: it for it in (slow_worker_in_another_group_saves_its_work, hidden_process_keeps_the_lock, disowned_job_is_reloaded)},
    "a hang-up in the foreground": partial(hangup_stops_a_job_below_make, ""),
    "a hang-up in the background": partial(hangup_stops_a_job_below_make, "&"),
    **{f"a prompt below `{it}`": partial(prompt_gets_the_terminal, it) for it in ("env", "runuser -u root --", "timeout --foreground 1h")},
    **{it.__name__: it for it in (reload_spares_workers_without_a_handler, job_signals_its_parent, survivor_of_sigquit_gets_sigterm_later,
                                  ctrl_c_after_a_prompt_stops_the_workers, ctrl_z_returns_to_the_shell, children_on_a_terminal_are_stopped,
                                  unstoppable_process_is_named, other_children_of_mmapctl_survive)},
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--previous", type=Path)
    arguments = parse(parser)
    cases = select(UNCHANGED | POSTGRESQL if arguments.previous else {**UNCHANGED, **CORRECTED}, arguments)
    with Mmapd(arguments.binary) as node:
        if arguments.previous:
            for binary in arguments.previous, arguments.binary:
                run_cases(node, binary, cases, at_once=4)
        else:
            run_cases(node, arguments.binary, cases, at_once=8)


if __name__ == "__main__":
    isolate("tests.e2e.recipes.job_signals")
    raise_loopback()
    main()
