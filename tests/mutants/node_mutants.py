#!/usr/bin/env python3
"""Changes the node in one small place after the other, and runs its tests. Which change does none notice?

    python3 tests/mutants/node_mutants.py                 all of crates/replica/src/node/core
    python3 tests/mutants/node_mutants.py health damage   some of its files

cargo-mutants says what to change. It would build the node once for each of these mutants, which takes a
day. So tests/mutants/schemata writes all of them into one program. Each is switched on in turn, for the tests that
reach it.

tests/mutants/node_mutants.toml has those that are harmless, with the reasons.

The results are in target/mutants-node. A run that was interrupted goes on there. A change of the sources
makes them void. After a change of the tests, the mutants that survived meet those in the changed files,
or all of them without target/mutants-node/tests.json.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
WORK = ROOT / "target/mutants-node"
COPY = WORK / "source"
PACKAGE = "mmapd-replica"
CRATE = "crates/replica"
CORE = f"{CRATE}/src/node/core"
# How the tests end that do not notice a mutant.
SURVIVED = ("survives", "unreached")
# The test programs.
PROGRAMS: list[str] = []
SWITCH = '''
/// Is this mutant switched on? `MUTANTS_REACHED` names a file that gets the number of each one that is
/// asked for.
#[doc(hidden)]
pub fn mutant(number: u32) -> bool {
    use std::io::Write;
    use std::sync::{Mutex, OnceLock, atomic::{AtomicBool, Ordering}};
    static ON: OnceLock<Option<u32>> = OnceLock::new();
    static REACHED: [AtomicBool; 4096] = [const { AtomicBool::new(false) }; 4096];
    static LIST: OnceLock<Option<Mutex<std::fs::File>>> = OnceLock::new();
    if !REACHED[number as usize].load(Ordering::Relaxed) {
        REACHED[number as usize].store(true, Ordering::Relaxed);
        let list = || Some(Mutex::new(std::fs::File::create(std::env::var_os("MUTANTS_REACHED")?).ok()?));
        if let Some(list) = LIST.get_or_init(list) {
            writeln!(list.lock().unwrap(), "{number}").unwrap();
        }
    }
    *ON.get_or_init(|| std::env::var("MUTANT").ok()?.parse().ok()) == Some(number)
}
'''


@dataclass
class Test:
    """A test, its program, how long it takes, and the mutants that it reaches."""

    program: str
    name: str
    seconds: float
    reached: set[int]


def cargo(*args: str, cwd: Path = COPY) -> str:
    """Runs cargo, and returns what it prints. `check` may fail: that is looked at."""
    # With all mutants in it, the program takes the compiler four times as long.
    quick = {"CARGO_PROFILE_RELEASE_OPT_LEVEL": "1", "CARGO_PROFILE_RELEASE_CODEGEN_UNITS": "256"}
    env = {**os.environ, **quick, "CARGO_TARGET_DIR": str(WORK / "target"), "CARGO_INCREMENTAL": "1"}
    done = subprocess.run(["cargo", *args], cwd=cwd, env=env, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode and args[0] != "check":
        sys.exit(f"cargo {' '.join(args)} failed")
    return done.stdout


def copy_sources(skipped: set[int], mutants: Path) -> list[int]:
    """Copies the files that git knows, with all mutants but the skipped ones, and returns those. Files
    that stay the same are not touched, so that cargo does not build them again."""
    with tempfile.TemporaryDirectory() as folder:
        new = Path(folder)
        files = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
        names = [name for name in files.decode().split("\0") if (ROOT / name).is_file()]
        for name in names:
            (new / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / name, new / name)
        with (new / CRATE / "src/lib.rs").open("a") as lib:
            lib.write(SWITCH)
        skip = WORK / "skipped"
        skip.write_text("\n".join(map(str, sorted(skipped))))
        schemata = ["run", "--quiet", "--release", "--", str(mutants), str(new), str(skip)]
        written = cargo(*schemata, cwd=ROOT / "tests/mutants/schemata").split()
        for name in names:
            old = COPY / name
            if not old.exists() or old.read_bytes() != (new / name).read_bytes():
                old.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(new / name, old)
    for old in [path for path in COPY.rglob("*") if path.is_file()]:
        if str(old.relative_to(COPY)) not in names:
            old.unlink()
    return [int(number) for number in written]


def unviable() -> set[int]:
    """The mutants on which the compiler stops."""
    found: set[int] = set()
    for line in cargo("check", "--quiet", "--package", PACKAGE, "--message-format=json").splitlines():
        message = json.loads(line).get("message") or {}
        if message.get("level") != "error":
            continue
        for span in (span for span in message["spans"] if span["is_primary"]):
            lines = (COPY / span["file_name"]).read_text().split("\n")[: span["line_start"]]
            lines[-1] = lines[-1][: span["column_start"]]
            switches = re.findall(r"mutant\((\d+)u32\)", "\n".join(lines[-15:]))
            if not switches:
                sys.exit(message["rendered"])
            found.add(int(switches[-1]))
    return found


def build(mutants: Path) -> list[int]:
    """Writes all mutants that compile into the test programs, and returns them."""
    skip = WORK / "skipped"
    skipped = {int(number) for number in skip.read_text().split()} if skip.exists() else set()
    while True:
        written = copy_sources(skipped, mutants)
        wrong = unviable()
        if not wrong:
            break
        skipped |= wrong
    tests = ["test", "--quiet", "--release", "-p", "mmapd", "-p", PACKAGE, "--lib", "--test", "node", "--no-run"]
    for line in cargo(*tests, "--message-format=json").splitlines():
        artifact = json.loads(line)
        if artifact.get("executable") and artifact["profile"]["test"]:
            PROGRAMS.append(artifact["executable"])
    return written


def measure(program: str) -> list[Test]:
    """Runs each test of a program alone, without any mutant."""
    tests = []
    # Of the tests within the program only those of the node can be about it.
    listed = subprocess.run([program, "--list", "--skip", "http::", "--skip", "cli::"], stdout=subprocess.PIPE, text=True, check=True).stdout
    names = [line.removesuffix(": test") for line in listed.splitlines() if line.endswith(": test")]
    for name in names:
        reached = WORK / "reached"
        reached.write_text("")
        env = {**os.environ, "MUTANTS_REACHED": str(reached)}
        begun = time.monotonic()
        done = subprocess.run([program, "--exact", name], cwd=COPY, env=env, capture_output=True, check=False)
        if done.returncode:
            sys.exit(f"{name} fails without any change")
        numbers = {int(number) for number in reached.read_text().split()}
        if numbers:
            tests.append(Test(program, name, time.monotonic() - begun, numbers))
    return tests


def outcome(number: int, tests: list[Test]) -> str:
    """What the tests say about a mutant. The quickest come first, many at once."""
    env = {**os.environ, "MUTANT": str(number), "RUST_BACKTRACE": "0"}
    reaching = sorted((test for test in tests if number in test.reached), key=lambda test: test.seconds)
    if not reaching:
        return "unreached"
    groups = [[test for test in reaching if test.seconds < 1 and test.program == program] for program in PROGRAMS]
    groups += [[test] for test in reaching if test.seconds >= 1]
    for group in filter(None, groups):
        command = [group[0].program, "--quiet", "--exact", *(test.name for test in group)]
        names = group[0].name if len(group) == 1 else f"{len(group)} quick tests"
        limit = 15 + 5 * max(test.seconds for test in group)
        try:
            done = subprocess.run(command, cwd=COPY, env=env, capture_output=True, timeout=limit, check=False)
        except subprocess.TimeoutExpired:
            return f"hangs: {names}"
        if done.returncode:
            return f"noticed: {names}"
    return "survives"


def digest(files: str) -> str:
    """Changes when one of these files does."""
    texts = [path.read_bytes() for path in sorted(COPY.glob(files))]
    return hashlib.sha256(b"".join(texts)).hexdigest()[:16]


def main() -> None:
    """See the head of this file."""
    files = [arg for name in sys.argv[1:] or ["**/*"] for arg in ("--file", f"{CORE}/{name}.rs")]
    WORK.mkdir(parents=True, exist_ok=True)
    listing = ["mutants", "--list", "--json", "--package", PACKAGE, "--config", "/dev/null", *files]
    listed = cargo(*listing, cwd=ROOT)
    mutants = WORK / "mutants.json"
    if not mutants.exists() or mutants.read_text() != listed:
        (WORK / "skipped").unlink(missing_ok=True)
    mutants.write_text(listed)
    names = [mutant["name"] for mutant in json.loads(listed)]
    numbers = build(mutants)
    tests = [test for program in PROGRAMS for test in measure(program)]

    results = WORK / f"results-{digest(CORE + '/**/*.rs')}"
    known = dict(line.split("\t") for line in results.read_text().splitlines()) if results.exists() else {}
    met = WORK / "tests.json"
    modules = {path.stem: digest(f"tests/node/{path.stem}*/**/*.rs") + digest(f"tests/node/{path.name}")
               for path in (COPY / "tests/node").glob("*.rs")}
    before = json.loads(met.read_text()) if met.exists() else {}
    changed = {module for module, content in modules.items() if before.get(module) != content}
    harmless = [re.compile(one) for one in tomllib.loads((ROOT / "tests/mutants/node_mutants.toml").read_text())["harmless"]]

    def is_harmless(name: str) -> bool:
        return any(one.search(name) for one in harmless)

    def run(number: int) -> None:
        name = names[number - 1]
        if is_harmless(name) or known.get(name, SURVIVED[0]) not in SURVIVED:
            return
        new = [test for test in tests if name not in known or test.name.split("::")[0] in changed]
        end = outcome(number, new)
        if name not in known or end not in SURVIVED:
            known[name] = end
            with results.open("a") as file:
                file.write(f"{name}\t{end}\n")

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(run, numbers))
    met.write_text(json.dumps(modules))
    for name, end in sorted(known.items()):
        if end in SURVIVED and not is_harmless(name):
            print(f"{end}: {name}")
    count = Counter(end.split(":")[0] for name, end in known.items() if not is_harmless(name))
    print(f"{len(names)} mutants, {len(numbers)} of them compile: {dict(count)}")


if __name__ == "__main__":
    main()
