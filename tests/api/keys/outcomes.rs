//! The results of writes with an idempotency key, when they exceed their space.

use settings::Config;

use crate::support::client::Client;
use crate::support::http::Server;
use crate::support::process::{wait, wait_for_newest_rules};

#[test]
fn a_retry_counts_once_although_large_results_fill_their_space() {
    let mut config = Config::default();
    config.storage.idempotency_bytes = 64 << 10;
    config.storage.quota = 1 << 20;
    let server = Server::start(config);
    wait_for_newest_rules(server.address, "");
    let send = |method, target: &str, key: &str, body: &[u8]| {
        let headers = [("Idempotency-Key", key)];
        Client::to(server.address).ask(method, target, &headers, body).expect("a response")
    };
    let increment = |key| send("POST", "/v1/increment/paid", key, br#"{"by":100}"#).json();
    let document = vec![b'x'; 60_000];
    let swap =
        |nth: u64| send("PUT", "/v1/keys/document?prev=true", &format!("swap-{nth}"), &document);

    assert_eq!(increment("order-17")["value"], 100);
    let (nth, rejected) = (0..30)
        .map(|nth| (nth, swap(nth)))
        .find(|(_, reply)| reply.status >= 300)
        .expect("the results reach storage.quota");
    assert_eq!((nth, rejected.status), (19, 429), "{}", rejected.json());
    assert!(rejected.header("retry-after").is_some());

    // Once this key has expired, a sweep has seen the results.
    assert_eq!(send("PUT", "/v1/keys/brief?ttl=1ms", "brief", b"1").status, 201);
    wait("a sweep", || (server.ask("GET", "/v1/keys/brief").status == 404).then_some(()));
    assert_eq!(increment("order-17")["value"], 100);
    assert_eq!(swap(1).header("idempotency-replayed"), Some("true"));
    assert_eq!(increment("order-18")["value"], 200, "results without values are not capped");
}
