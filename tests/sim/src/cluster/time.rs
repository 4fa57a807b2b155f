//! Compares the replicated clock with the simulator's true time.
//!
//! - It is never fast. Between any two committed entries it advances by no more than the fastest
//!   node's clock did between their creation. Otherwise a lease would end early.
//! - It runs. While one leader keeps applying its entries promptly, it advances as that leader's own
//!   clock does, apart from one pause. Otherwise a lease would end late.

use std::collections::BTreeMap;

use raft::types::{LogId, Term};

use super::{Sim, TICK_US, Violation};

/// An entry's time is rounded down to milliseconds.
const ROUNDING_US: i64 = 1_000;
/// A leader serves while it applies an entry this often, and this soon after it has created it. A
/// failed transfer of leadership takes longer, and the clock pauses after one.
const PROMPT_US: u64 = 300_000;
/// A new leader's pause, the heartbeats that it waits for, and the step by which an entry may be ahead.
const PAUSE_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct TimeOracle {
    /// The true time at which a leader's log grew to this term and index.
    created: BTreeMap<(Term, u64), u64>,
    /// The newest committed entry's time.
    newest_ms: u64,
    /// The committed entry that was furthest behind the fastest clock, and its offset from that clock.
    slowest: Option<(LogId, i64)>,
    service: Option<Service>,
}

/// A period in which one leader has applied its entries promptly.
#[derive(Clone, Copy, Debug)]
struct Service {
    term: Term,
    began_us: u64,
    began_at_ms: u64,
    last_us: u64,
}

impl TimeOracle {
    /// Call with the end of a node's log after each turn. An entry's author has it first.
    pub(super) fn note_last(&mut self, last: LogId, now_us: u64) {
        if self.created_us(last).is_none() {
            self.created.insert((last.term, last.index.0), now_us);
        }
    }

    /// Call when a leader begins to pair. It stops serving, however briefly, which pauses the clock.
    pub(super) fn note_pairing(&mut self, term: Term) {
        self.service.take_if(|service| service.term == term);
    }

    fn created_us(&self, id: LogId) -> Option<u64> {
        let mut later = self.created.range((id.term, id.index.0)..=(id.term, u64::MAX));
        later.next().map(|(_, at_us)| *at_us)
    }
}

impl Sim {
    /// Call for the committed entries in order.
    pub(super) fn check_entry_time(&mut self, id: LogId, time_ms: u64) -> Result<(), Violation> {
        let shortest_tick_us = self.nodes.iter().map(|it| it.tick_us).min().expect("a node");
        let time = &mut self.time;
        if time_ms < time.newest_ms {
            let why = format!("entry {id} is of {time_ms}, an older one of {}", time.newest_ms);
            return Err(Violation(why));
        }
        time.newest_ms = time_ms;
        let created_us = time.created_us(id).expect("a committed entry was in a log");
        let fastest_us = created_us * TICK_US / shortest_tick_us;
        let offset_us = (time_ms * 1000).cast_signed() - fastest_us.cast_signed();
        match time.slowest {
            Some((earlier, least_us)) if offset_us > least_us + ROUNDING_US => {
                let gain_ms = (offset_us - least_us) / 1000;
                let why = format!("the clock gains {gain_ms} ms from entry {earlier} to {id}");
                return Err(Violation(why));
            }
            Some((_, least_us)) if offset_us >= least_us => {}
            Some(_) | None => time.slowest = Some((id, offset_us)),
        }
        Ok(())
    }

    /// Call when a node has applied entries.
    pub(super) fn check_clock_runs(&mut self, node: usize) -> Result<(), Violation> {
        let it = &self.nodes[node];
        let core = it.core.as_ref().expect("it is checked");
        let (term, state) = (core.raft().term(), core.db().state());
        let is_prompt = |since_us: u64| self.now - since_us <= PROMPT_US;
        if !core.raft().is_leader()
            || state.applied.term != term
            || !self.time.created_us(state.applied).is_some_and(is_prompt)
        {
            return Ok(());
        }
        let service = match self.time.service {
            Some(service) if service.term == term && is_prompt(service.last_us) => service,
            Some(_) | None => {
                Service { term, began_us: self.now, began_at_ms: state.time_ms, last_us: self.now }
            }
        };
        self.time.service = Some(Service { last_us: self.now, ..service });
        let served_us = (self.now - service.began_us) * TICK_US / it.tick_us;
        let counted_us = (state.time_ms - service.began_at_ms) * 1000;
        self.report.clock_checks += u64::from(served_us > PAUSE_US);
        if counted_us + PAUSE_US < served_us {
            let (served_ms, counted_ms) = (served_us / 1000, counted_us / 1000);
            let why = format!("{} has served for {served_ms} ms, and counted {counted_ms}", it.id);
            return Err(Violation(why));
        }
        Ok(())
    }
}
