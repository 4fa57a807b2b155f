//! Replays every script in `scripts/`. `UPDATE=1 cargo test --test protocol scripts` rewrites them.
//! Review the difference like code, since it *is* the protocol's behaviour. The name of a script
//! begins with the area and the number of its scenario.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::cluster::Cluster;

/// Relative to the package: there Cargo starts its tests.
const SCRIPTS: &str = "tests/protocol/scripts";

fn scripts() -> Vec<PathBuf> {
    let files = fs::read_dir(Path::new(SCRIPTS)).unwrap();
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// The script with what really happens in place of what it expects.
fn replay(script: &str) -> String {
    let mut cluster = Cluster::new();
    let block = |block: &str| {
        let commands = block.split_once("\n----").map_or(block, |(commands, _)| commands);
        if commands.lines().all(|line| line.starts_with('#')) {
            return commands.to_owned();
        }
        format!("{commands}\n----\n{}", cluster.run(commands).trim_end())
    };
    script.trim_end().split("\n\n").map(block).collect::<Vec<_>>().join("\n\n") + "\n"
}

/// `SCRIPT=a_020` replays only the scripts with that in their name.
#[test]
fn scripts_replay() {
    let wanted = env::var("SCRIPT").unwrap_or_default();
    let mut selected = scripts();
    selected.retain(|path| path.file_stem().unwrap().to_string_lossy().contains(&wanted));
    assert!(!selected.is_empty(), "no script has `{wanted}` in its name");
    for path in selected {
        let script = fs::read_to_string(&path).unwrap();
        let name = path.file_stem().unwrap().display();
        assert!(script.starts_with("# "), "{name}: begin with a comment that says what it shows");
        assert!(script.is_ascii(), "{name}: write it in ASCII");
        let Ok(actual) = catch_unwind(AssertUnwindSafe(|| replay(&script))) else {
            panic!("{name}: a node breaks an invariant");
        };
        if env::var_os("UPDATE").is_some() {
            fs::write(&path, actual).unwrap();
        } else if script != actual {
            let same = script.lines().zip(actual.lines()).take_while(|(a, b)| a == b).count();
            panic!("{name}: another outcome from line {} on:\n{actual}", same + 1);
        }
    }
}
