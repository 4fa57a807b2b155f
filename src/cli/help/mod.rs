//! Lays out `--help`: examples, commands in groups, a command's own options, then the global ones.
//!
//! clap has no groups of commands, repeats the global options on every page, and prints the
//! Markdown of doc comments as it is. So it writes only the description and the usage line.

mod examples;
pub(super) mod manual;
mod page;
pub(super) mod tips;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, Command};

use page::{Page, Row, WIDTH, plain};
use settings::etcd::help_sections;

const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}{after-help}";

/// The group of the `import` and `export` of `mmapd`, which differ from those of `mmapctl`.
const OFFLINE: &str = "Stopped nodes";

/// The commands of both programs, separated by spaces. Each program lists those that it has.
const GROUPS: [(&str, &str); 12] = [
    ("Setup", "init join move etcd playground login context"),
    ("Keys", "get put incr edit del ls watch txn touch cp mv"),
    ("History", "history diff undo revert"),
    ("Leases and locks", "lease lock register"),
    ("Configuration and files", "import export run apply sync load"),
    ("Monitoring", "health events status top du log debug"),
    ("Cluster", "cluster member witness leader settings join-token ca bootstrap compact scrub"),
    ("Backups", "backups save backup verify restore recover"),
    ("Access", "whoami role token user auth quota"),
    (OFFLINE, "check dump export import"),
    ("Testing", "bench torture"),
    ("Other", "openapi completions man version"),
];

/// Each program, the commands on its short page, and how to list the others.
const SHORT_PAGES: [(&str, &str, &str); 2] = [
    (
        "mmapd",
        "playground init join move recover etcd check backup verify restore dump export import \
         token openapi",
        "'mmapd --help-all' also lists the client commands, such as get and put.",
    ),
    (
        "mmapctl",
        "playground login get put edit del ls watch history undo lock import export run health \
         status member backups role token",
        "'mmapctl --help' lists all commands and options.",
    ),
];

/// How much a program's own page shows. A command has only one page.
#[derive(Clone, Copy, Debug)]
pub(super) enum Length {
    Short,
    Full,
}

impl Length {
    /// `Full` if the command line has one of these words.
    pub(super) fn full_with(words: &[&str], args: &[OsString]) -> Self {
        let is_full = args.iter().any(|arg| words.iter().any(|word| arg == word));
        if is_full { Self::Full } else { Self::Short }
    }
}

/// The options of `mmapd etcd`, which clap does not parse.
const ETCD_OPTIONS: [(&str, &str); 3] = [
    ("--config-file <FILE>", "Read etcd's YAML file instead of flags and variables"),
    ("--print-config", "Print the equivalent mmapd config file and exit"),
    ("--version", "Print the version and exit"),
];

/// If `error` is a help page, replaces it with that of the parser `with_pages`. Other command lines
/// do not pay for the layout.
pub(super) fn complete(
    error: clap::Error,
    with_pages: impl FnOnce() -> Command,
    args: &[OsString],
) -> clap::Error {
    let kinds = [ErrorKind::DisplayHelp, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
    if !kinds.contains(&error.kind()) {
        return error;
    }
    with_pages().try_get_matches_from(args).err().unwrap_or(error)
}

/// Adds the help pages to `parser`. `all` has all commands of the program.
pub(super) fn with_pages(parser: Command, mut all: Command, length: Length) -> Command {
    all.build();
    let program = all.get_name();
    let mut page = Page::default();
    page.lines("Examples", &examples::of(program, &all));
    let title = format!("Commands (see '{program} COMMAND --help')");
    let options = rows(&all, |arg| !arg.is_global_set());
    match length {
        Length::Short => {
            let short = SHORT_PAGES.into_iter().find(|(name, ..)| *name == program);
            let (_, names, others) = short.expect("each program has a short page");
            page.table(&title, &command_rows(&all, names));
            page.table("Options", &options);
            name_global_options(&mut page, &all);
            page.paragraph(others);
        }
        Length::Full => {
            let groups = GROUPS.map(|(group, names)| {
                let mut rows = command_rows(&all, names);
                if (group == OFFLINE) != (program == "mmapd") {
                    rows.retain(|(name, _)| name != "import" && name != "export");
                }
                (group, rows)
            });
            page.groups(&title, &groups);
            page.table("Options", &options);
            page.table("Global options", &rows(&all, Arg::is_global_set));
            page.details(&all);
        }
    }
    with_page(parser, page, program, &all)
}

/// `built` is `command` with the options that it inherits. `invocation` is how users call it.
fn with_page(command: Command, page: Page, invocation: &str, built: &Command) -> Command {
    let command = without_markdown(command).help_template(TEMPLATE).after_help(page.finish());
    with_wrapped_usage(command, built).mut_subcommands(|child| {
        let built = built.find_subcommand(child.get_name()).expect("it has all commands");
        let invocation = examples::invocation(invocation, built);
        with_page(child, subcommand_page(&invocation, built), &invocation, built)
    })
}

/// clap never wraps a usage line. Moves the last argument or group of a long one to a second line.
fn with_wrapped_usage(command: Command, built: &Command) -> Command {
    let line = built.clone().render_usage().to_string();
    match line.trim_start_matches("Usage: ").rsplit_once("> <") {
        Some((start, last)) if line.len() > WIDTH => {
            command.override_usage(format!("{start}>\n           <{last}"))
        }
        Some(_) | None => command,
    }
}

fn subcommand_page(invocation: &str, command: &Command) -> Page {
    let mut page = Page::default();
    page.lines("Examples", &examples::of(invocation, command));
    if invocation == "mmapd etcd" {
        page.table("Options", &ETCD_OPTIONS.map(|(flag, text)| (flag.to_owned(), text.to_owned())));
        for (title, rows) in help_sections() {
            page.table(title, &rows);
        }
        return page;
    }
    page.table("Commands", &listed(command).map(command_row).collect::<Vec<_>>());
    page.table("Arguments", &rows(command, Arg::is_positional));
    let is_own = |arg: &Arg| !arg.is_positional() && !arg.is_global_set() && arg.get_id() != "help";
    page.table("Options", &rows(command, is_own));
    page.details(command);
    name_global_options(&mut page, command);
    page
}

fn name_global_options(page: &mut Page, command: &Command) {
    let global = command.get_arguments().filter(|arg| arg.is_global_set());
    let global: Vec<_> = global.filter_map(Arg::get_long).map(|name| format!("--{name}")).collect();
    if !global.is_empty() {
        page.note("Global options", &format!("{}\n(see 'mmapctl --help')", global.join(", ")));
    }
}

fn listed(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

/// The rows of those commands in `names` that the program has.
fn command_rows(program: &Command, names: &str) -> Vec<Row> {
    let find = |name: &str| listed(program).find(|it| it.get_name() == name).map(command_row);
    names.split(' ').filter_map(find).collect()
}

fn command_row(command: &Command) -> Row {
    let mut text = command.get_about().map(ToString::to_string).unwrap_or_default();
    text.extend(command.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")));
    (command.get_name().to_owned(), text)
}

fn rows(command: &Command, wanted: impl Fn(&Arg) -> bool) -> Vec<Row> {
    let args = command.get_arguments().filter(|arg| !arg.is_hide_set() && wanted(arg));
    let short = |arg: &Arg| arg.get_short().map(|it| format!("-{it}, ")).unwrap_or_default();
    args.map(|arg| (format!("{}{arg}", short(arg)), description(arg))).collect()
}

/// An option's help with its default, variable and possible values.
fn description(arg: &Arg) -> String {
    if arg.get_id() == "help" {
        return "Print help".into();
    }
    let help = arg.get_long_help().or(arg.get_help());
    let mut text = help.map(ToString::to_string).unwrap_or_default();
    if !arg.get_action().takes_values() {
        return text;
    }
    let defaults: Vec<_> = arg.get_default_values().iter().map(|it| it.to_string_lossy()).collect();
    if defaults.iter().any(|it| !it.is_empty()) && !arg.is_hide_default_value_set() {
        text += &format!(" [default: {}]", defaults.join(","));
    }
    text.extend(arg.get_env().map(|name| format!("\n[env: {}]", name.display())));
    let mut names = Vec::new();
    for value in arg.get_possible_values().iter().filter(|it| !it.is_hide_set()) {
        match value.get_help() {
            Some(help) => text += &format!("\n- {}: {help}", value.get_name()),
            None => names.push(value.get_name().to_owned()),
        }
    }
    if !names.is_empty() {
        text += &format!("\n[possible values: {}]", names.join(", "));
    }
    text
}

fn without_markdown(command: Command) -> Command {
    let convert = |text: &clap::builder::StyledStr| plain(&text.to_string());
    let about = command.get_about().map(convert);
    let command = command.mut_args(|arg| match arg.get_help().map(convert) {
        Some(help) => arg.help(help),
        None => arg,
    });
    command.about(about.unwrap_or_default())
}
