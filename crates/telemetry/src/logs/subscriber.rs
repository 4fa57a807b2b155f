//! Writes the logs, except the audit log. This is the only subscriber of the process, and its filter can change.

use std::io::IsTerminal;

use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Filter as LayerFilter, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, reload};

use super::{Filter, Switch};

/// Writes the lines that `log_filter` selects to standard error, as text or as JSON.
pub fn subscribe(log_filter: &Switch, is_json: bool) {
    let (filter, switch) = reload::Layer::new(lines(&log_filter.now().filter));
    let lines = tracing_subscriber::fmt::layer().with_writer(super::stderr);
    let colours = std::io::stderr().is_terminal();
    let lines = if is_json {
        lines.json().flatten_event(true).with_span_list(false).boxed()
    } else {
        lines.with_ansi(colours).boxed()
    };
    let registry = tracing_subscriber::registry().with(lines.with_filter(filter));
    // This fails only if the process has a subscriber already, which then stays.
    let _ = registry.try_init();
    // This fails only if the subscriber is gone, and then there is nothing to filter.
    log_filter.drives(move |filter| drop(switch.reload(self::lines(filter))));
}

fn lines(filter: &Filter) -> UncachedFilter {
    UncachedFilter(Targets::new().with_default(filter.rest()).with_targets(filter.targets()))
}

/// A filter that `tracing` asks again for each line, except for targets that are never written.
///
/// Each layer caches its filter's last decision per thread, and reads it when an event is written.
/// `enabled!` and the bridge from the `log` crate query a filter without writing an event. The next
/// always-enabled event would then find that stale decision and be lost.
struct UncachedFilter(Targets);

impl<S: Subscriber> LayerFilter<S> for UncachedFilter {
    fn enabled(&self, of: &Metadata<'_>, context: &Context<'_, S>) -> bool {
        LayerFilter::enabled(&self.0, of, context)
    }

    fn callsite_enabled(&self, of: &'static Metadata<'static>) -> Interest {
        let interest = LayerFilter::<S>::callsite_enabled(&self.0, of);
        if interest.is_never() { interest } else { Interest::sometimes() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        LayerFilter::<S>::max_level_hint(&self.0)
    }
}
