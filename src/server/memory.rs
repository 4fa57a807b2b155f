//! The default of `limits.memory`, from the memory that the process may use.

use std::fs;
use std::path::Path;

use super::platform::total_memory;
use service::admission::Memory;
use settings::{Config, Loaded, MEMORY_MIN, show_size};

/// Resolves `limits.memory`, and lowers the node's caches to what fits into it. Explicit settings
/// take precedence over an automatic limit, and each one that exceeds it yields a warning.
pub(crate) fn limit(loaded: &Loaded) -> (Config, Vec<String>) {
    let mut config = loaded.config.clone();
    let is_automatic = config.limits.memory == 0;
    if is_automatic {
        config.limits.memory = automatic_limit();
    }
    let limit = config.limits.memory;
    let takes_precedence = |setting| is_automatic && is_changed(loaded, setting);
    let mut exceeding = Vec::new();
    for (setting, cache) in [
        ("limits.pinned_bytes", &mut config.limits.pinned_bytes),
        ("watch.recent", &mut config.watch.recent),
    ] {
        let fitted = (*cache).min(limit / 8);
        if fitted < *cache && takes_precedence(setting) {
            exceeding.push(setting);
        } else {
            *cache = fitted;
        }
    }
    // Requests are also charged to the memory limit, so these settings need a higher one.
    for (setting, required) in Memory::required_limits(&config) {
        if required > limit && takes_precedence(setting) {
            exceeding.push(setting);
            config.limits.memory = config.limits.memory.max(required);
        }
    }
    config.limits.memory_overcommit = config.limits.memory - limit;
    let raised = if config.limits.memory > limit {
        format!(" (raised to {})", show_size(config.limits.memory))
    } else {
        String::new()
    };
    let warning = |setting| {
        format!(
            "{setting} overrides the automatic memory limit of {}{raised}, so the node can run out \
             of memory; lower or remove the setting, or set limits.memory",
            show_size(limit)
        )
    };
    (config, exceeding.into_iter().map(warning).collect())
}

/// Whether the operator has chosen a value other than the default. A copy of `config.toml` sets all
/// defaults, and must not cost a small node its limit.
fn is_changed(loaded: &Loaded, setting: &str) -> bool {
    let path = format!("/{}", setting.replace('.', "/"));
    let value = |config: &Config| serde_json::to_value(config).ok()?.pointer(&path).cloned();
    loaded.is_explicit(setting) && value(&loaded.config) != value(&Config::default())
}

/// `limits.memory` for a command that runs no node.
pub(crate) fn offline_limit(config: &Config) -> u64 {
    if config.limits.memory == 0 { automatic_limit() } else { config.limits.memory }
}

pub(crate) fn automatic_limit() -> u64 {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroup_limit(&cgroups, Path::new("/sys/fs/cgroup"));
    default_for(total_memory().min(cgroup.unwrap_or(u64::MAX)))
}

/// Logs the settings that are lower than in `loaded`, to fit into `limits.memory`.
pub(crate) fn log_lowered(loaded: &Config, config: &Config, memory: &Memory) {
    for (setting, configured, used) in [
        ("limits.pinned_bytes", loaded.limits.pinned_bytes, config.limits.pinned_bytes),
        ("watch.recent", loaded.watch.recent, config.watch.recent),
        ("limits.in_flight_bytes", loaded.limits.in_flight_bytes, memory.in_flight_bytes(config)),
        ("etcd.answer_bytes", loaded.etcd.answer_bytes, memory.answer_bytes(config)),
    ] {
        if used < configured {
            tracing::info!(
                setting,
                configured = %show_size(configured),
                used = %show_size(used),
                "lowered a setting to fit the memory limit"
            );
        }
    }
}

/// Two thirds, in whole MiB. The rest is for the page cache and for what the allocator retains.
fn default_for(available: u64) -> u64 {
    (((available / 3 * 2) >> 20) << 20).max(MEMORY_MIN)
}

/// The lowest limit of the process's cgroup and its ancestors, in version 1 or 2. In a container,
/// `mount` may be the cgroup itself, and the directories in its path are then missing.
fn cgroup_limit(cgroups: &str, mount: &Path) -> Option<u64> {
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, files): (_, &[&str]) = if controllers.is_empty() {
            (mount.to_owned(), &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|name| name == "memory") {
            (mount.join("memory"), &["memory.limit_in_bytes"])
        } else {
            return None;
        };
        let directories = Path::new(path.trim_start_matches('/')).ancestors();
        let paths = directories.flat_map(|it| files.iter().map(|file| it.join(file)));
        paths.filter_map(|it| fs::read_to_string(root.join(it)).ok()?.trim().parse().ok()).min()
    };
    cgroups.lines().filter_map(of_hierarchy).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_applies() {
        let limit = |cgroups: &str, files: &[(&str, &str)]| {
            let mount = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = mount.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{text}\n")).unwrap();
            }
            cgroup_limit(cgroups, mount.path())
        };
        assert_eq!(limit("0::/\n", &[("memory.max", "2147483648")]), Some(2 << 30));
        assert_eq!(limit("0::/\n", &[("memory.max", "max")]), None);
        let slice = [("a/memory.high", "700"), ("a/b/memory.max", "900"), ("c/memory.max", "1")];
        assert_eq!(limit("0::/a/b\n", &slice), Some(700));
        let container = [("memory/memory.limit_in_bytes", "500")];
        assert_eq!(limit("5:cpu:/\n4:memory:/docker/a:b\n0::/\n", &container), Some(500));
        assert_eq!(limit("", &container), None);
    }

    #[test]
    fn the_default_leaves_a_third() {
        // The long stages `watches` and `many-resources` use this value for the shipped pod.
        assert_eq!(default_for(2 << 30), 1365 << 20);
        assert_eq!(default_for(64 << 20), MEMORY_MIN);
    }
}
