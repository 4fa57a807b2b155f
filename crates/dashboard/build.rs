//! Installs the libraries of the dashboard with npm and runs `bundle.mjs`, all below `OUT_DIR`.
//!
//! The crate that `deploy/packages/crates.py` packages has the result in `dist/`, and needs no npm.
//!
//! A machine without npm still builds a node, whose `/ui` says what is missing. With
//! `REQUIRE_DASHBOARD` that is an error, so that no package lacks the dashboard.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Outcome = Result<(), Box<dyn Error>>;

/// The dashboard shows each finding's section of it.
const RUNBOOK: &str = "../../docs/runbook.md";

fn main() -> Outcome {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    if Path::new("dist").is_dir() {
        println!("cargo::rerun-if-changed=dist");
        return list(&fs::canonicalize("dist")?, &out.join("files.rs"));
    }
    // Cargo adds this file to a package.
    let is_package = Path::new("Cargo.toml.orig").exists();
    if is_package {
        println!(
            "cargo::warning=this package needs npm: deploy/packages/crates.py makes one that does not"
        );
    }
    for input in ["page", "bundle.mjs", "package-lock.json", "tsconfig.json", RUNBOOK] {
        println!("cargo::rerun-if-changed={input}");
    }
    let files = out.join("files");
    empty(&files)?;
    match install(&out) {
        Ok(()) => {
            // Beside the libraries that were just installed, not beside those of a developer.
            empty(&out.join("page"))?;
            for input in ["page", "bundle.mjs", "tsconfig.json"] {
                copy(Path::new(input), &out)?;
            }
            // A package does not contain the manual.
            let runbook = if is_package { Vec::new() } else { fs::read(RUNBOOK)? };
            fs::write(out.join("runbook.md"), runbook)?;
            run(Command::new("node")
                .args(["bundle.mjs", "files", "runbook.md"])
                .current_dir(&out))?;
        }
        Err(error) if env::var_os("REQUIRE_DASHBOARD").is_some() => return Err(error),
        Err(error) => {
            println!("cargo::warning=building without the dashboard, which needs Node.js and npm");
            error.to_string().lines().for_each(|line| println!("cargo::warning={line}"));
            println!("cargo::warning=to retry, install them and build with REQUIRE_DASHBOARD=1");
            // Only after a failure: a working build must not be repeated whenever PATH changes.
            println!("cargo::rerun-if-env-changed=PATH");
            println!("cargo::rerun-if-env-changed=REQUIRE_DASHBOARD");
            fs::copy("page/icon.svg", files.join("icon.svg"))?;
            fs::copy("page/missing.html", files.join("index.html"))?;
        }
    }
    list(&files, &out.join("files.rs"))
}

/// Installs the libraries, unless an earlier build did so for the same lock file.
fn install(out: &Path) -> Outcome {
    let (lock, installed) = (fs::read("package-lock.json")?, out.join("node_modules/.installed"));
    if fs::read(&installed).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    for input in ["package.json", "package-lock.json"] {
        copy(Path::new(input), out)?;
    }
    let options = ["--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"];
    run(Command::new("npm").arg("ci").args(options).current_dir(out))?;
    Ok(fs::write(installed, lock)?)
}

/// Writes the Rust expression that includes the files of a folder.
fn list(folder: &Path, to: &Path) -> Outcome {
    let mut lines = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (name, plain) = (entry.file_name(), entry.path());
        if plain.extension().is_some_and(|extension| extension == "gz") {
            continue;
        }
        let gzip = plain.with_added_extension("gz");
        let gzip = if gzip.exists() { &format!("Some(include_bytes!({gzip:?}))") } else { "None" };
        lines.push(format!(
            "File {{ name: {name:?}, plain: include_bytes!({plain:?}), gzip: {gzip} }}"
        ));
    }
    lines.sort();
    Ok(fs::write(to, format!("&[{}]", lines.join(",\n")))?)
}

fn run(command: &mut Command) -> Outcome {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{name}: {}", String::from_utf8_lossy(&output.stderr)).into())
}

fn empty(folder: &Path) -> Outcome {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir(folder)?)
}

/// Copies a file or a folder to the same relative path below `out`.
fn copy(path: &Path, out: &Path) -> Outcome {
    if path.is_file() {
        return Ok(fs::write(out.join(path), fs::read(path)?)?);
    }
    fs::create_dir_all(out.join(path))?;
    fs::read_dir(path)?.try_for_each(|entry| copy(&entry?.path(), out))
}
