//! The form of `--help`, for every command of both programs.

use settings::etcd::Options;

use super::{USAGE, text};
use crate::support::programs::{MMAPCTL, MMAPD, isolated};

/// Each program's name, binary and parser.
fn programs() -> [(&'static str, &'static str, clap::Command); 2] {
    [
        ("mmapd", MMAPD, mmapd::cli::all_commands()),
        ("mmapctl", MMAPCTL, mmapd::cli::mmapctl::parser()),
    ]
}

fn says(binary: &str, args: &[&str]) -> String {
    let output = isolated(binary).args(args).output().expect("it runs");
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

fn children(command: &clap::Command) -> impl Iterator<Item = &clap::Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

/// Calls `visit` for the command and all below it, with the words that select each.
fn walk<'a>(
    command: &'a clap::Command,
    path: &[&'a str],
    visit: &mut dyn FnMut(&[&str], &clap::Command),
) {
    visit(path, command);
    for child in children(command) {
        walk(child, &[path, &[child.get_name()]].concat(), visit);
    }
}

/// Checks that an example is a valid command line for the command at `path`.
fn check_example(example: &str, program: &clap::Command, path: &[&str]) {
    let mut words = shlex::split(example).expect(example);
    words.retain(|word| !word.starts_with(['<', '>']));
    assert_eq!(words[0], program.get_name(), "{example}");
    assert_eq!(&words[1..=path.len()], path, "{example}");
    if let Err(error) = program.clone().try_get_matches_from(&words) {
        panic!("{example}: {error}");
    }
    if path == ["etcd"] {
        Options::parse(&words[2..]).expect(example);
    }
}

fn check_page(help: &str, program: &clap::Command, path: &[&str], command: &clap::Command) {
    for line in help.lines() {
        let is_markdown = line.starts_with(['|', '#'])
            || ["`", "**", "](", "<http"].iter().any(|mark| line.contains(mark));
        assert!(!is_markdown && !line.contains('\x1b'), "{path:?}: {line}");
        let is_description = !line.starts_with(' ') && !line.starts_with("Usage: ");
        assert!(line.len() <= 100 || is_description, "{path:?}: too long: {line}");
    }
    let mut sections = help.trim_end().split("\n\n").skip_while(|it| !it.starts_with("Usage: "));
    let examples = sections.nth(1).and_then(|it| it.strip_prefix("Examples:\n"));
    let examples = examples.unwrap_or_else(|| panic!("no example follows the usage:\n{help}"));
    examples.lines().for_each(|example| check_example(example, program, path));

    let own_text = help.split("Global options:").next().expect("a start");
    let own = command.get_arguments().filter(|it| !it.is_global_set() && !it.is_hide_set());
    for name in own.filter_map(clap::Arg::get_long) {
        let has_row =
            |line: &str| line.split_whitespace().take(2).any(|it| it == format!("--{name}"));
        assert!(own_text.lines().any(has_row), "--{name} is missing:\n{help}");
    }
    // The programs list their commands below the titles of groups.
    let indent = if path.is_empty() { "    " } else { "  " };
    for name in children(command).map(clap::Command::get_name) {
        assert_eq!(help.matches(&format!("\n{indent}{name}  ")).count(), 1, "{name}:\n{help}");
    }
    let is_client = |it: &clap::Command| it.get_arguments().any(clap::Arg::is_global_set);
    let top = path.first().and_then(|name| program.find_subcommand(name));
    if top.is_some_and(|top| is_client(top) || is_client(program)) {
        let last = sections.last().expect("a section");
        assert!(last.starts_with("Global options: ") && last.contains("--endpoint"), "{help}");
        assert!(last.lines().count() <= 2 && !help.contains("MMAPD_CACERT"), "{help}");
    }
}

#[test]
fn every_command_shows_valid_examples_then_its_own_options_without_markdown() {
    for (name, binary, program) in programs() {
        walk(&program, &[], &mut |path, command| {
            let ask = if name == "mmapd" && path.is_empty() { "--help-all" } else { "help" };
            check_page(&says(binary, &[&[ask], path].concat()), &program, path, command);
        });
    }
}

/// The names in a page's table of commands.
fn commands_in(help: &str) -> Vec<&str> {
    let table = help.split("\n\n").find(|it| it.starts_with("Commands")).expect("a table");
    let rows = table.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    rows.filter(|name| !name.is_empty()).collect()
}

#[test]
fn short_pages_list_few_commands_and_name_the_option_for_the_rest() {
    let [(_, mmapd, server), (_, mmapctl, _)] = programs();
    let help = says(mmapd, &["--help"]);
    let shown = commands_in(&help);
    assert_eq!(commands_in(&says(mmapd, &["-h"])), shown);
    let is_client = |it: &&clap::Command| it.get_arguments().any(clap::Arg::is_global_set);
    for own in children(&server).filter(|it| !is_client(it)) {
        assert!(shown.contains(&own.get_name()), "{}:\n{help}", own.get_name());
    }
    assert!(shown.contains(&"playground") && !shown.contains(&"put"), "{help}");
    assert!(help.contains("--config <FILE>") && help.contains("'mmapd --help-all'"), "{help}");

    let help = says(mmapctl, &["-h"]);
    assert_eq!(commands_in(&help).len(), 20, "{help}");
    assert!(help.contains("--endpoint") && help.contains("'mmapctl --help'"), "{help}");
    assert!(help.lines().count() <= 45, "{help}");
    let incomplete = isolated(mmapctl).output().expect("it runs");
    assert_eq!((incomplete.status.code(), text(&incomplete.stderr)), (USAGE, help));
}

#[test]
fn all_ways_to_ask_for_help_show_the_same_page() {
    for (_, binary, program) in programs() {
        for path in [&["put"][..], &["role", "set"], &["token"], &["backup"]] {
            if program.find_subcommand(path[0]).is_some() {
                let page = says(binary, &[path, &["--help"]].concat());
                assert_eq!(says(binary, &[path, &["-h"]].concat()), page);
                assert_eq!(says(binary, &[&["help"], path].concat()), page);
            }
        }
        let incomplete = isolated(binary).arg("role").output().expect("it runs");
        assert_eq!(incomplete.status.code(), USAGE);
        assert_eq!(text(&incomplete.stderr), says(binary, &["role", "--help"]));
    }
    let help = says(MMAPCTL, &["--help"]);
    assert!(help.contains("\n  Keys\n    get ") && help.contains("[env: MMAPD_CACERT]"), "{help}");
    let help = says(MMAPD, &["help", "etcd"]);
    assert_eq!(says(MMAPD, &["etcd", "--help"]), help);
    for part in ["--initial-cluster-token", "[default: etcd-cluster]", "--proxy", "--pre-vote"] {
        assert!(help.contains(part), "{part}: {help}");
    }
}

#[test]
fn manual_pages_have_examples_and_no_markdown() {
    for (name, binary, program) in programs() {
        let dir = tempfile::tempdir().expect("a directory");
        says(binary, &["man", "--dir", dir.path().to_str().expect("text")]);
        walk(&program, &[], &mut |path, _| {
            let file = dir.path().join([&[name], path].concat().join("-") + ".1");
            let page = std::fs::read_to_string(&file).expect("a page");
            assert!(page.contains(&format!(".SH EXAMPLES\n  {name} ")), "{page}");
            assert!(!page.contains('`'), "{page}");
        });
        let page = std::fs::read_to_string(dir.path().join(format!("{name}-txn.1")));
        let page = page.expect("a page");
        let section = page.split("\n.SH ").find(|section| section.contains("if exists KEY"));
        assert!(section.is_some_and(|it| it.starts_with("DESCRIPTION")), "{page}");
    }
}
