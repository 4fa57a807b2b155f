//! HTTP itself: its versions and standards, web origins, request parsing and the probe port.

mod http2;
mod pages;
mod parsing;
mod probes;
mod standards;
