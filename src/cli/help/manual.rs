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

/// Appends a command's `after_help` to its description, then sets `after_help` to its examples.
fn with_examples(command: Command, invocation: &str) -> Command {
    let examples = format!("  {}", examples::of(invocation, &command).join("\n  "));
    let about = command.get_long_about().or(command.get_about());
    let paragraphs = about.into_iter().chain(command.get_after_help());
    let description = paragraphs.map(ToString::to_string).collect::<Vec<_>>().join("\n\n");
    let command = without_markdown(command).long_about(plain(&description));
    command.after_help(plain(&examples)).mut_subcommands(|child| {
        let invocation = examples::invocation(invocation, &child);
        with_examples(child, &invocation)
    })
}

/// The page of one prepared command, in roff.
pub(crate) fn render(page: &Man) -> io::Result<String> {
    let mut roff = Vec::new();
    page.render(&mut roff)?;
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
        let page = Man::new(command.clone());
        fs::write(dir.join(page.get_filename()), render(&page)?)?;
    }
    Ok(())
}
