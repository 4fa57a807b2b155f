//! Decides which paths `apply` leaves alone, and which ones git ignores.
//!
//! Paths are relative to the directory, and need not exist: the same rules protect keys from
//! `--prune`.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use ignore::gitignore::{Gitignore, GitignoreBuilder, Glob};
use ignore::{IncrementalIgnore, Match, WalkBuilder};

use crate::{Failure, show};

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct Exclusions {
    /// Skip files and keys that match this .gitignore pattern; can be repeated. `!NAME` includes
    /// a file that git ignores.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Keep the keys of files that git ignores, even if they differ from those files.
    #[arg(long)]
    pub(super) gitignore: bool,
}

pub(super) struct Filter {
    patterns: Gitignore,
    /// The rules of the whole working tree, or of the directory if it is not in one.
    git: IncrementalIgnore,
    /// The directory's path in the working tree.
    base: PathBuf,
    /// `--gitignore` was given, so an ignored given path and an invalid rule are errors.
    has_gitignore_option: bool,
    /// False if git ignores the given path itself, which the user then wants whole.
    skips_ignored: bool,
}

impl Filter {
    /// `root` is the directory's real path.
    pub(super) fn new(root: &Path, options: &Exclusions) -> Result<Self, Failure> {
        let invalid = |error: ignore::Error| {
            Failure::usage(format!("--exclude: {}", show::text(error.to_string().as_bytes())))
        };
        let mut patterns = GitignoreBuilder::new(".");
        patterns.allow_unclosed_class(false);
        for pattern in &options.exclude {
            // In git's syntax, `./a` matches nothing, and `#a` is a comment.
            let line = match pattern.strip_prefix("./") {
                Some(rest) => format!("/{rest}"),
                None if pattern.starts_with('#') => format!("\\{pattern}"),
                None => pattern.clone(),
            };
            patterns.add_line(None, &line).map_err(invalid)?;
        }
        let repository = root.ancestors().find(|dir| dir.join(".git").exists());
        let top = repository.unwrap_or(root);
        let mut git = WalkBuilder::new(top);
        git.current_dir(top).hidden(false).ignore(false).parents(false);
        git.require_git(repository.is_some());
        Ok(Self {
            patterns: patterns.build().map_err(invalid)?,
            git: git.build_matchers().pop().expect("one matcher for each root"),
            base: root.iter().skip(top.iter().count()).collect(),
            has_gitignore_option: options.gitignore,
            skips_ignored: true,
        })
    }

    /// Returns whether git ignores the path that the user gave. If so, git's rules skip nothing.
    pub(super) fn check_given_path(&mut self, path: &Path, is_dir: bool) -> io::Result<bool> {
        let is_ignored = self.is_ignored(path, is_dir)?;
        if is_ignored && self.has_gitignore_option {
            return Err(io::Error::other("git ignores this path; omit --gitignore"));
        }
        self.skips_ignored = !is_ignored;
        Ok(is_ignored)
    }

    /// Whether the path is left out because of git's rules.
    pub(super) fn skips(&mut self, path: &Path, is_dir: bool) -> io::Result<bool> {
        Ok(self.skips_ignored && !self.includes(path, is_dir) && self.is_ignored(path, is_dir)?)
    }

    /// Whether `--exclude '!NAME'` matches the path or one of its parents.
    pub(super) fn includes(&self, path: &Path, is_dir: bool) -> bool {
        self.matches(path, is_dir).any(|it| it.is_whitelist())
    }

    /// Whether `--exclude` matches the path or one of its parents.
    pub(super) fn matches_pattern(&self, path: &Path, is_dir: bool) -> bool {
        self.matches(path, is_dir).any(|it| it.is_ignore())
    }

    fn matches(&self, path: &Path, is_dir: bool) -> impl Iterator<Item = Match<&Glob>> {
        let parents = path.ancestors().skip(1).filter(|it| it.file_name().is_some());
        let of_parents = parents.map(|parent| self.patterns.matched(parent, true));
        of_parents.chain([self.patterns.matched(path, is_dir)])
    }

    /// Whether git's rules match. An invalid rule is an error only with `--gitignore`.
    pub(super) fn is_ignored(&mut self, path: &Path, is_dir: bool) -> io::Result<bool> {
        let path: PathBuf = self.base.iter().chain(path).collect();
        match self.git.matched_with_errors(path, is_dir) {
            (_, Some(error)) if self.has_gitignore_option => {
                Err(io::Error::other(show::text(error.to_string().as_bytes())))
            }
            (matched, _) => Ok(matched.is_ignore()),
        }
    }
}
