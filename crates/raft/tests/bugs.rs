//! Tests that find nothing prove little. So each patch in `bugs/` brings a classic bug into a copy
//! of this crate, and the tests in `protocol/` must notice it there. The head of a patch says what
//! the bug is, who had it, and which tests notice it:
//!
//! * `scripts`: some script has another outcome.
//! * `lasting`: a cluster with slow disks or links misses its limit.
//! * `random from seed 7`: a random cluster breaks a promise. The search begins at the seed that is
//!   named there, because that saves time.
//! * `simulation`, `difftest`: these need whole nodes, or another implementation of Raft. They take
//!   minutes to build, so `tests/mutants/bugs` runs them.
//!
//! `cargo test --profile quick --test bugs -- --nocapture` prints what noticed which bug, and
//! `BUG=quorum` tries only the bugs with that in their name.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{env, fs, thread};

/// This crate, as patches name it.
const CRATE: &str = "b/crates/raft/";
/// Random clusters that are tried for each bug.
const SEEDS: &str = "200";
/// For a copy that belongs to no workspace. Without debug information it is built faster.
const MANIFEST: &str = r#"
[package]
name = "mmapd-raft"
edition = "2024"

[profile.dev]
debug = false

[workspace]
"#;

/// A place where lines of one file change.
#[derive(Debug, Default)]
struct Hunk<'a> {
    file: &'a str,
    /// Number of the first line when the patch was made. It may have moved since.
    line: usize,
    old: Vec<&'a str>,
    new: Vec<&'a str>,
}

#[derive(Debug)]
struct Bug {
    name: String,
    noticed_by: Vec<String>,
    /// The files that it changes, and their text with the bug.
    files: BTreeMap<String, String>,
}

impl Bug {
    fn read(path: &Path) -> Self {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let patch = fs::read_to_string(path).unwrap();
        let noticed_by = patch.lines().find_map(|line| line.strip_prefix("Noticed by: "));
        let noticed_by = noticed_by.unwrap_or_else(|| panic!("{name}: say which tests notice it"));
        let mut files = BTreeMap::new();
        for hunk in hunks(&patch) {
            let read = || fs::read_to_string(hunk.file).unwrap();
            let text = files.entry(hunk.file.to_owned()).or_insert_with(read);
            *text = apply(text, &hunk).unwrap_or_else(|| {
                panic!(
                    "crates/raft/bugs/{name}.patch does not apply any more. crates/raft/{} lacks \
                     these lines:\n{}\nTo renew the patch, write the bug into the sources by \
                     hand, put the output of `git diff -U1 crates/raft/src` below the head of the \
                     patch, and take the bug out again.",
                    hunk.file,
                    hunk.old.join("\n")
                )
            });
        }
        assert!(!files.is_empty(), "{name}: a patch changes something");
        Self { noticed_by: noticed_by.split(", ").map(str::to_owned).collect(), name, files }
    }
}

fn hunks(patch: &str) -> Vec<Hunk<'_>> {
    let (mut file, mut hunks) = ("", Vec::<Hunk<'_>>::new());
    for line in patch.lines() {
        if let Some(path) = line.strip_prefix("+++ ") {
            file = path.strip_prefix(CRATE).expect("a patch of this crate");
        } else if let Some(place) = line.strip_prefix("@@ -") {
            let line = place.split([',', ' ']).next().unwrap().parse().unwrap();
            hunks.push(Hunk { file, line, ..Hunk::default() });
        } else if let Some(hunk) = hunks.last_mut().filter(|_| !line.starts_with("--- ")) {
            match line.split_at_checked(1) {
                Some(("-", text)) => hunk.old.push(text),
                Some(("+", text)) => hunk.new.push(text),
                Some((" ", text)) => {
                    hunk.old.push(text);
                    hunk.new.push(text);
                }
                Some(_) | None => {}
            }
        }
    }
    hunks
}

/// `text` with `hunk` applied where its old lines are, nearest to where they were.
fn apply(text: &str, hunk: &Hunk<'_>) -> Option<String> {
    let mut lines: Vec<&str> = text.lines().collect();
    let places = lines.windows(hunk.old.len()).enumerate();
    let places = places.filter(|(_, lines)| *lines == hunk.old).map(|(at, _)| at);
    let at = places.min_by_key(|at| at.abs_diff(hunk.line - 1))?;
    lines.splice(at..at + hunk.old.len(), hunk.new.iter().copied());
    Some(lines.join("\n") + "\n")
}

/// A copy of this crate with a target folder of its own, which later runs use again.
struct Copy(PathBuf);

impl Copy {
    fn new(number: usize) -> Self {
        let copy = Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("bugs-{number}")));
        for part in ["src", "tests"] {
            if copy.0.join(part).exists() {
                fs::remove_dir_all(copy.0.join(part)).unwrap();
            }
        }
        for part in ["src", "tests/protocol", "tests/protocol/random", "tests/protocol/scripts"] {
            fs::create_dir_all(copy.0.join(part)).unwrap();
            for entry in fs::read_dir(part).unwrap().map(Result::unwrap) {
                if entry.file_type().unwrap().is_file() {
                    fs::copy(entry.path(), copy.0.join(part).join(entry.file_name())).unwrap();
                }
            }
        }
        fs::write(copy.0.join("Cargo.toml"), MANIFEST).unwrap();
        fs::write(copy.0.join("README.md"), "").unwrap();
        copy
    }

    /// Runs `cargo test` with these arguments and settings. An error is what it printed.
    fn cargo(&self, args: &[&str], settings: &[(&str, &str)]) -> Result<(), String> {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args([
            "test",
            "--quiet",
            "--offline",
            "--target-dir",
            "target",
            "--test",
            "protocol",
        ]);
        for name in ["UPDATE", "SIM_SEED", "SIM_SECONDS", "SIM_FIRST", "SIM_SEEDS"] {
            cargo.env_remove(name);
        }
        cargo.env("CARGO_INCREMENTAL", "1").env("RUST_BACKTRACE", "0");
        let output = cargo.args(args).envs(settings.iter().copied()).current_dir(&self.0);
        let output = output.output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(text).unwrap()) }
    }

    fn build(&self, what: &str) {
        let built = self.cargo(&["--no-run"], &[]);
        built.unwrap_or_else(|errors| panic!("{what} does not compile:\n{errors}"));
    }

    /// Brings `bug` into the copy, and returns what each test of the protocol says.
    fn run_with(&self, bug: &Bug) -> Vec<Result<(), String>> {
        for (file, text) in &bug.files {
            fs::write(self.0.join(file), text).unwrap();
        }
        self.build(&bug.name);
        let run = |test: &String| match test.split_once(" from seed ") {
            None if test == "scripts" => Some(self.cargo(&["scripts_replay"], &[])),
            None if test == "lasting" => Some(self.cargo(&["lasting::"], &[])),
            None if test == "simulation" || test == "difftest" => None,
            Some(("random", first)) => {
                let settings = [("SIM_FIRST", first), ("SIM_SEEDS", SEEDS), ("BUG", &bug.name)];
                Some(self.cargo(&["no_seed_breaks_a_promise"], &settings))
            }
            Some(_) | None => panic!("{}: no such test: {test}", bug.name),
        };
        let results = bug.noticed_by.iter().filter_map(run).collect();
        for file in bug.files.keys() {
            fs::copy(file, self.0.join(file)).unwrap();
        }
        results
    }
}

/// The first line of the last panic in the output of a test.
fn panic_of(output: &str) -> &str {
    let last = output.rsplit_once("panicked at ").map_or(output, |(_, last)| last);
    last.lines().nth(1).unwrap_or_default()
}

#[test]
fn each_bug_is_noticed() {
    let wanted = env::var("BUG").unwrap_or_default();
    let paths = fs::read_dir("bugs").unwrap().map(|entry| entry.unwrap().path());
    let bugs = paths.map(|path| Bug::read(&path));
    let mut bugs: Vec<Bug> = bugs.filter(|bug| bug.name.contains(&wanted)).collect();
    bugs.sort_by(|a, b| b.name.cmp(&a.name));
    assert!(!bugs.is_empty(), "no bug is called {wanted}");

    let (bugs, seeds) = (Mutex::new(bugs), Mutex::new(BTreeSet::new()));
    let missed = Mutex::new(Vec::new());
    let work = |copy: &Copy| {
        loop {
            let Some(bug) = bugs.lock().unwrap().pop() else { return };
            for result in copy.run_with(&bug) {
                let Err(output) = result else {
                    missed.lock().unwrap().push(bug.name.clone());
                    continue;
                };
                let why = panic_of(&output);
                println!("{:28} {why:.100}", bug.name);
                let seed = why.strip_prefix("SIM_SEED=").and_then(|why| why.split_once(':'));
                seeds.lock().unwrap().extend(seed.map(|(seed, _)| seed.to_owned()));
            }
        }
    };
    let copies = [Copy::new(0), Copy::new(1)];
    thread::scope(|scope| {
        for copy in &copies {
            scope.spawn(|| work(copy));
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "a test that should notice these bugs does not: {missed:?}");

    // A test that always fails would notice every bug.
    copies[0].build("the crate");
    copies[0].cargo(&["scripts_replay"], &[]).expect("scripts pass without a bug");
    copies[0].cargo(&["lasting::"], &[]).expect("slow clusters work without a bug");
    for seed in seeds.into_inner().unwrap() {
        let result = copies[0].cargo(&["no_seed_breaks_a_promise"], &[("SIM_SEED", &seed)]);
        assert_eq!(result, Ok(()), "seed {seed} breaks a promise without a bug");
    }
}
