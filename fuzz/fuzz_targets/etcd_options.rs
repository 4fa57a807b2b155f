//! etcd's flags, config file and member list: any text is parsed or rejected.

#![no_main]

use settings::etcd::{InitialCluster, Options};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let args: Vec<String> = text.split(' ').map(Into::into).collect();
    drop((Options::parse(&args), Options::from_yaml(text)));
    if let Ok(InitialCluster { own, peers }) = InitialCluster::parse(text, "a") {
        assert!(peers.is_empty() || peers.contains(&own));
    }
});
