//! Reads etcd's three sources with its precedence: a config file replaces flags and variables, and
//! an option must not be both a flag and a variable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use yaml_rust2::{Yaml, YamlLoader};

use super::flags::{ENABLE_V2, Known, MAPPED, REJECTED, find, of_variable};
use crate::ConfigError;
use api::text::{bare, read_text};

/// The options of an etcd member.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub(super) values: BTreeMap<&'static str, String>,
    /// Notes for the operator.
    pub warnings: Vec<String>,
    /// The `[::]` addresses that [`Self::translate`] has added for `0.0.0.0`.
    pub implied_ipv6: Vec<SocketAddr>,
}

pub(super) fn invalid(flag: &str, why: impl std::fmt::Display) -> ConfigError {
    ConfigError(format!("{flag}: {why}"))
}

/// A flag's value without the quotes, spaces and carriage returns that an environment file leaves
/// around it. Version 0.3.0 kept the quotes, so they stay if they name an existing directory.
#[must_use]
pub fn unquoted<'a>(flag: &str, value: &'a str) -> &'a str {
    let value = value.trim();
    let names_data = match flag {
        "--data-dir" | "--wal-dir" => Path::new(value).is_dir(),
        "--name" => Path::new(&format!("{value}.etcd")).is_dir(),
        _ => false,
    };
    if names_data { value } else { bare(value) }
}

impl Options {
    /// Parses a command line, without the program's name, as Go's package `flag` does.
    pub fn parse(args: &[String]) -> Result<Self, ConfigError> {
        let (mut options, mut args) = (Self::default(), args.iter());
        while let Some(arg) = args.next() {
            let Some(rest) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) else {
                return Err(ConfigError(format!("{arg:?} is not a flag; write --name=value")));
            };
            let (name, value) =
                rest.split_once('=').map_or((rest, None), |(name, value)| (name, Some(value)));
            let known = find(name).ok_or_else(|| {
                ConfigError(format!("unknown flag {name:?}; `mmapd etcd --help` lists the flags"))
            })?;
            let value = value
                .or(known.is_switch.then_some("true"))
                .or_else(|| args.next().map(String::as_str));
            options.set(known, value.ok_or_else(|| invalid(known.flag, "a value is missing"))?)?;
        }
        Ok(options)
    }

    /// Adds the variables or switches to the config file, and rejects unsupported options.
    pub fn complete(mut self, env: &[(String, String)]) -> Result<Self, ConfigError> {
        let env: Vec<_> = env
            .iter()
            .map(|(name, value)| (bare(name), value))
            .filter(|(name, _)| name.starts_with("ETCD_"))
            .map(|(name, value)| {
                (name, unquoted(of_variable(name).map_or("", |it| it.flag), value))
            })
            .filter(|(_, value)| !value.is_empty())
            .collect();
        let variable = env.iter().find(|(name, _)| *name == "ETCD_CONFIG_FILE");
        if let Some(path) = self.given("--config-file").or(variable.map(|(_, path)| *path)) {
            let bytes = std::fs::read(path).map_err(|error| invalid(path, error))?;
            let text = read_text(&bytes).map_err(|error| invalid(path, error))?;
            self = Self::from_yaml(&text).map_err(|error| invalid(path, error))?;
            self.warnings
                .push("with a config file, other flags and ETCD_* variables are ignored".into());
        } else {
            self.add_environment(&env)?;
        }
        for (flags, harmless, alternative) in REJECTED {
            if let Some(flag) =
                flags.split(' ').find(|flag| self.given(flag).is_some_and(|it| it != *harmless))
            {
                return Err(ConfigError(format!("{flag} is not supported: {alternative}")));
            }
        }
        Ok(self)
    }

    /// The problem with an option that fails `--print-config`, but does not stop a node.
    #[must_use]
    pub fn missing_feature(&self) -> Option<ConfigError> {
        let why =
            "mmapd has no v2 API, so v2 clients will fail; move them to v3, and remove the flag";
        self.is_on(ENABLE_V2).then(|| invalid(ENABLE_V2, why))
    }

    fn add_environment(&mut self, env: &[(&str, &str)]) -> Result<(), ConfigError> {
        let flags = self.values.clone();
        for &(name, value) in env {
            match of_variable(name) {
                Some(Known { flag, .. }) if flags.contains_key(flag) => {
                    return Err(invalid(
                        name,
                        format!("conflicts with {flag}; remove one of them"),
                    ));
                }
                Some(known) => self.set(known, value).map_err(|error| invalid(name, error))?,
                None => {
                    self.warnings.push(format!("unknown environment variable {name} is ignored"))
                }
            }
        }
        Ok(())
    }

    /// Parses the contents of a config file.
    pub fn from_yaml(text: &str) -> Result<Self, ConfigError> {
        let mut options = Self::default();
        for document in
            YamlLoader::load_from_str(text).map_err(|error| invalid("invalid YAML", error))?
        {
            options.add_mapping("", &document)?;
        }
        Ok(options)
    }

    fn add_mapping(&mut self, prefix: &str, mapping: &Yaml) -> Result<(), ConfigError> {
        let mapping =
            mapping.as_hash().ok_or_else(|| ConfigError("expected `name: value` lines".into()))?;
        for (key, value) in mapping.iter().filter(|(_, value)| !value.is_null()) {
            let name = match (prefix, key.as_str().unwrap_or_default()) {
                (_, section @ ("client-transport-security" | "peer-transport-security")) => {
                    self.add_mapping(
                        if section.starts_with("peer") { "peer-" } else { "" },
                        value,
                    )?;
                    continue;
                }
                ("", "socket-options") => {
                    self.add_mapping("socket-", value)?;
                    continue;
                }
                ("", "allowed-cn" | "allowed-hostname") => "client-cert-allowed-hostname".into(),
                (_, key @ ("allowed-cn" | "allowed-hostname")) => format!("peer-cert-{key}"),
                (_, key) => format!("{prefix}{key}"),
            };
            let Some(known) = find(&name) else {
                self.warnings.push(format!("unknown key {name:?} is ignored"));
                continue;
            };
            // In the file, a Go duration is a number of nanoseconds.
            let nanos = value.as_i64().filter(|_| known.flag == "--watch-progress-notify-interval");
            let text =
                nanos.map(|nanos| format!("{}ms", nanos / 1_000_000)).or_else(|| text_of(value));
            self.set(known, &text.ok_or_else(|| invalid(&name, "expected a value or a list"))?)?;
        }
        Ok(())
    }

    fn set(&mut self, known: Known, value: &str) -> Result<(), ConfigError> {
        let value = match value.trim() {
            _ if !known.is_switch => value,
            "1" | "t" | "T" | "true" | "True" | "TRUE" => "true",
            "0" | "f" | "F" | "false" | "False" | "FALSE" => "false",
            _ => return Err(invalid(known.flag, "expected true or false")),
        };
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(invalid(known.flag, "the value is not valid UTF-8"));
        }
        if known.is_ignored {
            self.warnings.push(format!("{} has no effect in mmapd", known.flag));
        }
        self.values.insert(known.flag, value.trim().to_owned());
        Ok(())
    }

    pub(super) fn given(&self, flag: &str) -> Option<&str> {
        self.values.get(flag).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The given value, or etcd's default.
    pub(super) fn get(&self, flag: &str) -> &str {
        self.given(flag)
            .or_else(|| MAPPED.iter().find(|it| it.0 == flag).map(|it| it.1))
            .unwrap_or_default()
    }

    /// Whether a boolean flag is true.
    #[must_use]
    pub fn is_on(&self, flag: &str) -> bool {
        self.get(flag) == "true"
    }
}

fn text_of(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(flag) => Some(flag.to_string()),
        Yaml::Array(list) => Some(list.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(",")),
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => None,
    }
}
