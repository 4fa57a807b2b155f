//! Manual pages, with the examples of `--help`.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;

use super::page::plain;
use super::{examples, without_markdown};

/// Prepares a program's commands for manual pages and completions, which have their own layout.
pub(crate) fn prepare(program: Command) -> Command {
    let name = program.get_name().to_owned();
    with_examples(program, &name)
}

fn with_examples(command: Command, invocation: &str) -> Command {
    let examples = examples::of(invocation, &command).join("\n  ");
    let details = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let text = plain(format!("  {examples}\n\n{details}").trim_end());
    without_markdown(command).after_help(text).mut_subcommands(|child| {
        let invocation = examples::invocation(invocation, &child);
        with_examples(child, &invocation)
    })
}

/// The page of one prepared command, in roff.
pub(crate) fn render(command: Command) -> io::Result<String> {
    let mut roff = Vec::new();
    Man::new(command).render(&mut roff)?;
    // clap_mangen has no setting for the heading of `after_help`.
    Ok(String::from_utf8_lossy(&roff).replace("\n.SH EXTRA\n", "\n.SH EXAMPLES\n"))
}

/// Writes the pages of a prepared program and of all its commands into `dir`.
pub(crate) fn write_all(program: Command, dir: &Path) -> io::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let mut pending = vec![&program];
    while let Some(command) = pending.pop() {
        pending.extend(command.get_subcommands().filter(|it| !it.is_hide_set()));
        let name = Man::new(command.clone()).get_filename();
        fs::write(dir.join(name), render(command.clone())?)?;
    }
    Ok(())
}
