//! Changes the log filter while the process runs. The settings provide one filter. An operator can
//! replace it for some time, or until the settings are loaded again.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tracing::level_filters::LevelFilter;

use super::Filter;

type Apply = Box<dyn Fn(&Filter) + Send + Sync>;

/// The filter of this process, shared by everything that changes it.
///
/// Invariant: the subscriber has the filter `State::now`. Both change under one lock.
#[derive(Clone)]
pub struct Switch(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    /// Passes a filter to the subscriber. Empty in a process without our subscriber.
    apply: OnceLock<Apply>,
}

struct State {
    configured: Filter,
    now: Filter,
    change_id: u64,
    expires: Option<Instant>,
}

/// Identifies a change, so that its expiry does not end a later change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeId(u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Now {
    /// The filter in effect.
    pub filter: Filter,
    /// The filter from the settings.
    pub configured: Filter,
    /// How long the filter still applies. `None`: until it is changed.
    pub left: Option<Duration>,
}

impl Default for Switch {
    fn default() -> Self {
        Self::new(Filter::all(LevelFilter::INFO))
    }
}

impl std::fmt::Debug for Switch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Switch").field(&self.now()).finish()
    }
}

impl Switch {
    /// Starts with the filter from the settings.
    #[must_use]
    pub fn new(configured: Filter) -> Self {
        let state = State { now: configured.clone(), configured, change_id: 0, expires: None };
        Self(Arc::new(Inner { state: Mutex::new(state), apply: OnceLock::new() }))
    }

    /// Calls `apply` with every later filter. Only the first call of this function has an effect.
    pub fn drives(&self, apply: impl Fn(&Filter) + Send + Sync + 'static) {
        // There is only one subscriber in a process.
        let _ = self.0.apply.set(Box::new(apply));
    }

    #[must_use]
    pub fn now(&self) -> Now {
        let state = self.lock();
        let left = state.expires.map(|expires| expires.saturating_duration_since(Instant::now()));
        Now { filter: state.now.clone(), configured: state.configured.clone(), left }
    }

    /// Sets an operator's filter. If it has a duration, the caller must call [`Switch::expire`] at
    /// its end.
    pub fn set(&self, filter: Filter, duration: Option<Duration>) -> ChangeId {
        self.change(|state| {
            state.now = filter;
            state.expires = duration.and_then(|duration| Instant::now().checked_add(duration));
        })
    }

    /// Sets the filter from newly loaded settings, which replaces that of an operator.
    pub fn configure(&self, configured: Filter) {
        self.change(|state| {
            state.now.clone_from(&configured);
            state.configured = configured;
            state.expires = None;
        });
    }

    /// Returns to the filter from the settings, unless there was another change after `change_id`.
    /// Returns whether it did.
    pub fn expire(&self, change_id: ChangeId) -> bool {
        let mut state = self.lock();
        if state.change_id != change_id.0 {
            return false;
        }
        (state.now, state.expires) = (state.configured.clone(), None);
        self.apply(&state);
        true
    }

    fn change(&self, change: impl FnOnce(&mut State)) -> ChangeId {
        let mut state = self.lock();
        state.change_id += 1;
        change(&mut state);
        self.apply(&state);
        ChangeId(state.change_id)
    }

    fn apply(&self, state: &State) {
        if let Some(apply) = self.0.apply.get() {
            apply(&state.now);
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> Filter {
        Filter::parse(text, &Filter::all(LevelFilter::OFF)).expect(text)
    }

    /// A switch, and the list of applied filters.
    fn watched() -> (Switch, Arc<Mutex<Vec<String>>>) {
        let switch = Switch::new(filter("info"));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&seen);
        switch.drives(move |filter| sink.lock().expect("nobody panics").push(filter.to_string()));
        (switch, seen)
    }

    #[test]
    fn a_change_ends_where_the_settings_are() {
        let (switch, seen) = watched();
        let change_id = switch.set(filter("debug"), Some(Duration::from_secs(60)));
        let now = switch.now();
        assert_eq!((now.filter, now.configured), (filter("debug"), filter("info")));
        assert!(now.left.is_some_and(|left| left > Duration::from_secs(1)));
        assert!(switch.expire(change_id));
        let now = switch.now();
        assert_eq!((now.filter, now.left), (filter("info"), None));
        assert_eq!(*seen.lock().expect("nobody panics"), ["debug", "info"]);
    }

    #[test]
    fn the_end_of_a_change_does_not_end_a_later_one() {
        let (switch, _) = watched();
        let first = switch.set(filter("debug"), Some(Duration::from_secs(1)));
        switch.set(filter("trace"), None);
        assert!(!switch.expire(first));
        assert_eq!(switch.now().filter, filter("trace"));
        let last = switch.set(filter("debug"), Some(Duration::from_secs(1)));
        switch.configure(filter("warn"));
        assert!(!switch.expire(last));
        let want = Now { filter: filter("warn"), configured: filter("warn"), left: None };
        assert_eq!(switch.now(), want);
    }
}
