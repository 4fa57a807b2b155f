//! `mmapctl txn`: runs a transaction.

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use clap::Args;

use super::endpoints::parse_time;
use super::fence::Fence;
use super::missing_slash::Matches;
use super::show;
use super::{Common, Failure, Output, advice};
use api::text::read_text;
use client::{Cmp, Compare, Op, OpResult, Txn as Request};

/// The syntax of the lines, for `--help`.
const HELP: &str = "\
Each line is a comparison or an operation, with shell quoting. Keywords are case-insensitive:

  if exists KEY | if missing KEY
  if value KEY =|!=|<|> VALUE
  if version|create|mod KEY =|!=|<|> NUMBER
  put KEY VALUE [ttl=TIME] [lease=ID|lease=new]
  incr KEY [BY] [min=N] [max=N] [ttl=TIME]   a later `get KEY` prints the sum
  get KEY | get-prefix PREFIX
  del KEY | del-prefix PREFIX
  lease TIME        creates the lease that `lease=new` in later lines uses
  else              the operations after it run if a comparison fails

Without `else`, a comparison that fails ends the command with exit code 4. Values are compared as
bytes, so `<` and `>` take a number only in quotes.";

/// Run a transaction.
#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub struct Txn {
    /// Comparisons and operations; by default they are read from standard input.
    line: Vec<OsString>,
    /// Exit with code 4 if a comparison fails, also with `else`.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    fence: Fence,
}

impl Txn {
    /// Runs the transaction and prints the results.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let client = self.fence.client(common).await?;
        let mut request = client.txn();
        let mut deleted_prefixes = Vec::new();
        let mut otherwise = false;
        for (number, line) in (1..).zip(self.lines()?) {
            let wrong = |why| Failure::usage(format!("line {number}, {}: {why}", begin(&line)));
            let words =
                shlex::bytes::split(&line).ok_or_else(|| wrong("unterminated quote".into()))?;
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let Some((verb, rest)) = words.split_first() else { continue };
            match verb.to_ascii_lowercase().as_slice() {
                b"else" if !otherwise && rest.is_empty() => otherwise = true,
                b"if" if !otherwise => {
                    check_order(rest, &line).map_err(wrong)?;
                    request = request.when(compare(rest).map_err(wrong)?);
                }
                verb => {
                    request = step(request, otherwise, op(verb, rest).map_err(wrong)?);
                    if let (b"del-prefix", [prefix]) = (verb, rest) {
                        deleted_prefixes.push(prefix.to_vec());
                    }
                }
            }
        }
        for prefix in &deleted_prefixes {
            Matches::read(&client, prefix).await?.check(prefix, "")?;
        }
        advice::name_cluster(common)?;
        let done = request.commit().await?;
        if common.output == Output::Json {
            show::json(&done)?;
        } else {
            let held = if done.succeeded { "the comparisons hold" } else { "they do not all hold" };
            show::line(&format!("{held}, revision {}", done.revision))?;
            for result in &done.results {
                show::line(&said(result))?;
            }
        }
        if (self.check || !otherwise) && !done.succeeded {
            return Err(Failure::precondition("a comparison does not hold"));
        }
        // Fail only if nothing was written, so that a script that retries on failure does not write
        // twice.
        let only_reads = done.results.iter().all(|it| matches!(it, OpResult::Get { .. }));
        if only_reads && done.results.iter().any(is_too_large) {
            return Err(Failure::other(
                "the keys do not fit into one response; read fewer at once",
            ));
        }
        Ok(())
    }

    fn lines(&self) -> Result<Vec<Vec<u8>>, Failure> {
        if !self.line.is_empty() {
            return Ok(self.line.iter().map(|line| line.as_bytes().to_vec()).collect());
        }
        let mut input = std::io::stdin();
        if input.is_terminal() {
            show::aside("lines of the transaction, then Ctrl-D");
        }
        let mut text = Vec::new();
        input
            .read_to_end(&mut text)
            .map_err(|error| Failure::other(format!("standard input: {error}")))?;
        let text = read_text(&text)
            .map_err(|why| Failure::usage(format!("standard input: {why}; nothing was done")))?;
        Ok(text.lines().map(|line| line.as_bytes().to_vec()).collect())
    }
}

/// The first words of a line, for messages. The value that comes after them may be a secret.
fn begin(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let words: Vec<&str> = line.split_whitespace().take(2).collect();
    format!("{:?}", words.join(" "))
}

fn step(request: Request, otherwise: bool, op: Op) -> Request {
    if otherwise { request.or_else(op) } else { request.then(op) }
}

/// Rejects `if value KEY > 9`, which would be false for 10.
fn check_order(words: &[&[u8]], line: &[u8]) -> Result<(), String> {
    if let [what, _, b"<" | b">", right] = words
        && what.eq_ignore_ascii_case(b"value")
        && text(right).parse::<f64>().is_ok_and(f64::is_finite)
        && !matches!(line.trim_ascii_end().last(), Some(b'"' | b'\''))
    {
        return Err(
            "values are compared as bytes, so 10 is less than 9; bound a counter with `incr \
                    KEY min=N max=N`, or quote the number to compare bytes"
                .into(),
        );
    }
    Ok(())
}

fn compare(words: &[&[u8]]) -> Result<Compare, String> {
    let [what, key, rest @ ..] = words else {
        return Err("a comparison needs a key".into());
    };
    let what = what.to_ascii_lowercase();
    match (what.as_slice(), rest) {
        (b"exists", []) => return Ok(Compare::exists(key, true)),
        (b"missing", []) => return Ok(Compare::exists(key, false)),
        _ => {}
    }
    let [cmp, right] = rest else {
        return Err("expected `if WHAT KEY = VALUE`".into());
    };
    let cmp = match *cmp {
        b"=" | b"==" => Cmp::Eq,
        b"!=" => Cmp::Ne,
        b"<" => Cmp::Lt,
        b">" => Cmp::Gt,
        other => return Err(format!("{:?} is not one of = != < >", text(other))),
    };
    let number = || text(right).parse().map_err(|_| format!("{:?} is not a number", text(right)));
    match what.as_slice() {
        b"value" => Ok(Compare::value(key, cmp, right)),
        b"version" => Ok(Compare::version(key, cmp, number()?)),
        b"create" => Ok(Compare::create_revision(key, cmp, number()?)),
        b"mod" => Ok(Compare::mod_revision(key, cmp, number()?)),
        other => {
            Err(format!("{:?} is not one of exists missing value version create mod", text(other)))
        }
    }
}

/// Decodes a keyword or option. Keys and values stay bytes.
fn text(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word)
}

/// Parses a step. `verb` is lowercase.
fn op(verb: &[u8], words: &[&[u8]]) -> Result<Op, String> {
    match (verb, words) {
        (b"put", [key, value, more @ ..]) => {
            // Further words may belong to a value without quotes, so no message shows them.
            more.iter().try_fold(Op::put(key, value), |op, word| {
                let word = text(word).to_ascii_lowercase();
                match word.split_once('=') {
                    Some(("ttl", time)) => Ok(op.ttl(parse_time(time)?)),
                    Some(("lease", "new")) => Ok(op.on_new_lease()),
                    Some(("lease", id)) => {
                        Ok(op
                            .on_lease(id.parse().map_err(|_| format!("{id:?} is not a lease id"))?))
                    }
                    _ => {
                        Err("only ttl=TIME and lease=ID may follow the value; quote a value that \
                         contains spaces"
                            .into())
                    }
                }
            })
        }
        (b"incr", [key, more @ ..]) => increment(key, more),
        (b"get", [key]) => Ok(Op::get(key)),
        (b"get-prefix", [prefix]) => Ok(Op::get_prefix(prefix)),
        (b"del", [key]) => Ok(Op::delete(key)),
        (b"del-prefix", [prefix]) => Ok(Op::delete_prefix(prefix)),
        (b"lease", [time]) => parse_time(&text(time)).map(Op::lease),
        _ => Err("unknown operation; see --help".into()),
    }
}

fn increment(key: &[u8], words: &[&[u8]]) -> Result<Op, String> {
    let number = |word: &str| word.parse().map_err(|_| format!("{word:?} is not an integer"));
    let (by, options) = match words {
        [by, options @ ..] if !by.contains(&b'=') => (number(&text(by))?, options),
        options => (1, options),
    };
    options.iter().try_fold(Op::increment(key, by), |op, word| {
        match text(word).to_ascii_lowercase().split_once('=') {
            Some(("min", min)) => Ok(op.min(number(min)?)),
            Some(("max", max)) => Ok(op.max(number(max)?)),
            Some(("ttl", time)) => Ok(op.ttl(parse_time(time)?)),
            _ => Err("expected incr KEY [AMOUNT] [min=N] [max=N] [ttl=TIME]".into()),
        }
    })
}

/// Whether a read found a value that is too large for the response.
fn is_too_large(result: &OpResult) -> bool {
    matches!(result, OpResult::Get { items, more: true } if items.is_empty())
}

fn said(result: &OpResult) -> String {
    match result {
        OpResult::Put(done) if done.created => "put: created".into(),
        OpResult::Put(done) => format!("put: version {}", done.version),
        OpResult::Delete { deleted, .. } => format!("del: {deleted}"),
        OpResult::Get { .. } if is_too_large(result) => {
            "get: too large for this response; read it separately".into()
        }
        OpResult::Get { items, .. } if items.is_empty() => "get: nothing".into(),
        OpResult::Get { items, more } => {
            let one = |item: &client::Entry| {
                format!("get: {} {}", show::text(&item.key), show::short(&item.value))
            };
            let mut all: Vec<String> = items.iter().map(one).collect();
            all.extend(more.then(|| "get: and more".to_owned()));
            all.join("\n")
        }
        OpResult::Lease(lease) => format!("lease: {}", lease.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_lines_are_explained() {
        for (words, why) in [
            (&["value", "k"][..], "expected `if WHAT KEY = VALUE`"),
            (&["value", "k", "~", "v"], "\"~\" is not one of = != < >"),
            (&["mod", "k", "=", "v"], "\"v\" is not a number"),
            (&["size", "k", "=", "1"], "\"size\" is not one of"),
            (&[], "a comparison needs a key"),
        ] {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let error = compare(&words).expect_err("it makes no sense");
            assert!(error.starts_with(why), "{error}");
        }
        assert!(op(b"put", &[b"k"]).is_err());
        assert!(op(b"put", &[b"k", b"v", b"ttl=soon"]).is_err());
        assert!(op(b"put", &[b"k", b"v", b"ttl=5s", b"lease=new"]).is_ok());
    }
}
