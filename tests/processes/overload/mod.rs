//! Clients that are too many, too slow or too demanding must not harm the others.

mod connections;
mod costly_writes;
mod expensive_requests;
mod fleet;
mod memory;
mod memory_pressure;
mod pacing;
mod slow_clients;
mod tenant_isolation;
