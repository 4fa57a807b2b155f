//! No circle of imports between files of different folders: a newcomer can read each folder
//! without the ones that use it. Files of one folder may import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, sources, tidy};

/// The module of a file, from the root of its crate.
fn module(source: &Source) -> Vec<String> {
    let below = source.path.split_once("src/").map_or("", |(_, below)| below);
    let mut names: Vec<String> = below.trim_end_matches(".rs").split('/').map(Into::into).collect();
    names.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    names
}

fn folder(source: &Source) -> &str {
    source.path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// The paths that a `use` names, without braces: `a::{b, c::d}` is `a::b` and `a::c::d`.
fn flatten(tree: &str, prefix: &str, paths: &mut Vec<String>) {
    let (mut depth, mut start) = (0_u32, 0);
    for (at, letter) in tree.char_indices().chain([(tree.len(), ',')]) {
        match letter {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                let part = tree[start..at].trim();
                start = at + 1;
                match part.split_once('{') {
                    Some((head, rest)) => {
                        flatten(rest.trim_end_matches('}'), &format!("{prefix}{head}"), paths);
                    }
                    None if part.is_empty() => {}
                    None => paths.push(format!("{prefix}{part}")),
                }
            }
            _ => {}
        }
    }
}

/// Every path in the code of a file that could name one of our modules.
fn paths(source: &Source) -> Vec<String> {
    let code: Vec<&str> = source.code().map(|(_, line)| line.trim()).collect();
    let code = code.join(" ");
    let mut paths = Vec::new();
    let (mut rest, mut other) = (code.as_str(), String::new());
    while let Some((before, after)) = rest.split_once("use ") {
        other.push_str(before);
        let (tree, after) = after.split_once(';').unwrap_or((after, ""));
        flatten(tree, "", &mut paths);
        rest = after;
    }
    other.push_str(rest);
    let is_path = |letter: char| letter.is_alphanumeric() || "_:".contains(letter);
    let words = other.split(|letter| !is_path(letter));
    let ours = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    paths.extend(ours.map(Into::into));
    paths
}

/// The file that a path leads to, seen from `from`.
fn target(path: &str, from: &[String], modules: &BTreeMap<Vec<String>, usize>) -> Option<usize> {
    let mut names = path.split("::").peekable();
    let mut whole = from.to_vec();
    match *names.peek()? {
        "crate" => whole.clear(),
        "super" | "self" => {}
        first => {
            whole.push(first.into());
            modules.get(&whole)?;
            whole.pop();
        }
    }
    while let Some(name) = names.next_if(|name| matches!(*name, "crate" | "super" | "self")) {
        if name == "super" {
            whole.pop()?;
        }
    }
    whole.extend(names.map(Into::into));
    (0..=whole.len()).rev().find_map(|length| modules.get(&whole[..length]).copied())
}

/// What each file reaches by imports, in any number of steps.
fn reach(imports: &[BTreeSet<usize>]) -> Vec<BTreeSet<usize>> {
    let from = |start: usize| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
        while let Some(file) = open.pop() {
            open.extend(imports[file].iter().filter(|next| seen.insert(**next)));
        }
        seen
    };
    (0..imports.len()).map(from).collect()
}

#[test]
fn no_circle_of_imports_between_folders() {
    let mut complaints = Vec::new();
    let all = sources("crates");
    let crates: BTreeSet<&str> =
        all.iter().filter_map(|it| it.path.strip_suffix("/lib.rs")).collect();
    for root in crates.into_iter().chain(["src"]) {
        let files: Vec<Source> = sources(root).into_iter().filter(|it| !it.is_test()).collect();
        assert!(!files.is_empty(), "{root} has moved: change this test");
        let modules: BTreeMap<_, _> =
            files.iter().enumerate().map(|(at, file)| (module(file), at)).collect();
        let imports: Vec<BTreeSet<usize>> = files
            .iter()
            .map(|file| {
                let from = module(file);
                paths(file).iter().filter_map(|path| target(path, &from, &modules)).collect()
            })
            .collect();
        let reach = reach(&imports);
        for (at, file) in files.iter().enumerate() {
            for next in &imports[at] {
                if reach[*next].contains(&at) && folder(file) != folder(&files[*next]) {
                    complaints.push(format!(
                        "{} imports {}, which imports it in turn: move what both need to a file \
                         that imports neither",
                        file.path, files[*next].path
                    ));
                }
            }
        }
    }
    tidy(&complaints);
}
