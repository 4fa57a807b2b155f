//! Reading, listing and writing keys, where a transcript does not reach.

mod browse;
mod counters;
mod lists;
mod names;
mod outcomes;
mod stored;
mod usage;
