//! Typed calls and streamed replies, on every carrier.

use std::future::{pending, poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream as _;
use rivven_core_types::{Lane, RpcError, RpcKind};
use tokio::sync::watch;

use super::support::{Tester, carriers, eventually, within};
use crate::{Method, Router, StreamMethod, StreamSender, Transport, TransportLimits};

const LENGTH: Method<String, usize> = Method::new(RpcKind::user(1));
/// Sends this many numbers, and then ends as told.
const COUNT: StreamMethod<(u32, Ending), u32> = StreamMethod::new(1);
/// Sends numbers without end. Ten small ones fill its window.
const FLOOD: StreamMethod<(), u32> = StreamMethod::new(2).with_window(60);
/// Sends each change of `Service::value`.
const WATCH: StreamMethod<(), u32> = StreamMethod::new(3).with_max_streams(20);
/// Sends texts of these lengths, and ignores errors.
const TEXTS: StreamMethod<Vec<usize>, String> = StreamMethod::new(4).with_window(usize::MAX);

#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
enum Ending {
    Finish,
    Refuse,
    Panic,
    LeaveSender,
}

async fn count(to: u32, ending: Ending, items: StreamSender<u32>) -> Result<(), RpcError> {
    for number in 0..to {
        items.send(&number).await?;
    }
    match ending {
        Ending::Finish => {}
        Ending::Refuse => return Err(RpcError::Refused("no more".to_owned())),
        Ending::Panic => {
            tokio::task::yield_now().await;
            panic!("this test's producer panics")
        }
        Ending::LeaveSender => drop(tokio::spawn(async move {
            pending::<()>().await;
            drop(items);
        })),
    }
    Ok(())
}

#[derive(Clone, Default)]
struct Service {
    /// Each living producer of `WATCH` and `FLOOD` has a receiver.
    value: watch::Sender<u32>,
    flooded: watch::Sender<u32>,
}

impl Service {
    fn router(&self) -> Arc<Router> {
        let value = self.value.clone();
        let this = self.clone();
        let router = Router::new()
            .on_call(LENGTH, async |_, text| Ok(text.len()))
            .on_stream(COUNT, |_, (to, ending), items| count(to, ending, items))
            .on_stream(FLOOD, move |_, (), items| this.clone().flood(items))
            .on_stream(WATCH, move |_, (), items| {
                let mut changes = value.subscribe();
                async move {
                    while changes.changed().await.is_ok() {
                        let value = *changes.borrow_and_update();
                        items.send(&value).await?;
                    }
                    Ok(())
                }
            })
            .on_stream(TEXTS, async |_, lengths, items| {
                for length in lengths {
                    let _ignored = items.send(&"x".repeat(length)).await;
                }
                Ok(())
            });
        Arc::new(router.fallback(Tester::default()))
    }

    async fn flood(self, items: StreamSender<u32>) -> Result<(), RpcError> {
        let _alive = self.value.subscribe();
        for number in 0..u32::MAX {
            items.send(&number).await?;
            self.flooded.send_modify(|sent| *sent += 1);
        }
        Ok(())
    }
}

/// Runs `test` with a client and its peer "s", once for each carrier.
async fn on_each_carrier(test: impl AsyncFn(Transport, Transport, Service)) {
    // One plain call at a time. A shutdown that waits for a stream fails the test.
    let limits = TransportLimits {
        max_in_flight_requests: 1,
        max_pending_calls: 1,
        max_waiting_calls: 1,
        drain_timeout: Duration::from_secs(60),
        ..TransportLimits::default()
    };
    for builder in carriers() {
        let service = Service::default();
        let server = builder("s").limits(limits.clone()).bind().await.unwrap();
        server.serve(service.router());
        let client = builder("c").peer("s", server.local_addr());
        let client = client.limits(limits.clone()).bind().await.unwrap();
        within(test(client, server, service)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_delivers_every_item_in_order_and_then_ends() {
    on_each_carrier(async |client, _server, _| {
        for to in [0, 1, 100_000] {
            let mut items = COUNT
                .open(&client, "s", &(to, Ending::Finish))
                .await
                .unwrap();
            for number in 0..to {
                assert_eq!(items.recv().await, Ok(Some(number)));
            }
            assert_eq!(items.recv().await, Ok(None));
            assert_eq!(items.recv().await, Ok(None));
        }
    })
    .await;
}

#[tokio::test]
async fn a_producers_error_follows_its_items() {
    on_each_carrier(async |client, _server, _| {
        let refused = RpcError::Refused("no more".to_owned());
        let at_once = COUNT.open(&client, "s", &(0, Ending::Refuse)).await;
        assert_eq!(at_once.unwrap_err(), refused);
        let mut items = COUNT
            .open(&client, "s", &(1, Ending::Refuse))
            .await
            .unwrap();
        for expected in [Some(Ok(0)), Some(Err(refused.clone())), None] {
            let next = poll_fn(|cx| Pin::new(&mut items).poll_next(cx));
            assert_eq!(next.await, expected);
        }
        assert_eq!(items.recv().await, Err(refused));
    })
    .await;
}

#[tokio::test]
async fn a_producer_that_panics_or_leaves_its_sender_breaks_the_stream() {
    on_each_carrier(async |client, _server, _| {
        for ending in [Ending::Panic, Ending::LeaveSender] {
            let read = async {
                let mut items = COUNT.open(&client, "s", &(100_000, ending)).await?;
                while items.recv().await?.is_some() {}
                Ok::<(), RpcError>(())
            };
            assert!(read.await.unwrap_err().maybe_executed(), "{ending:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn an_item_that_is_too_large_breaks_the_stream_and_is_not_skipped() {
    on_each_carrier(async |client, _server, _| {
        let lengths = vec![1 << 20, 9 << 20, 1];
        let mut texts = TEXTS.open(&client, "s", &lengths).await.unwrap();
        assert_eq!(texts.recv().await.unwrap().unwrap().len(), 1 << 20);
        let error = texts.recv().await.unwrap_err();
        assert!(error.to_string().contains("exceeds the limit"), "{error}");
        let long_request = TEXTS.open(&client, "s", &vec![0; 40_000]).await;
        assert!(matches!(long_request, Err(RpcError::TooLarge { .. })));
    })
    .await;
}

#[tokio::test]
async fn a_value_of_another_type_is_malformed() {
    on_each_carrier(async |client, _server, service| {
        let is_malformed = |error| matches!(error, Some(RpcError::Malformed(_)));
        let request = Method::<(), usize>::new(RpcKind::user(1));
        assert!(is_malformed(request.call(&client, "s", &()).await.err()));
        let response = Method::<&str, ()>::new(RpcKind::user(1));
        assert!(is_malformed(response.call(&client, "s", &"a").await.err()));
        let request = StreamMethod::<u8, u32>::new(2);
        assert!(is_malformed(request.open(&client, "s", &1).await.err()));
        let item = StreamMethod::<(), ()>::new(2);
        let mut items = item.open(&client, "s", &()).await.unwrap();
        assert!(is_malformed(items.recv().await.err()));
        service.value.closed().await;
    })
    .await;
}

#[tokio::test]
async fn a_peer_without_the_method_says_so() {
    on_each_carrier(async |client, _server, _| {
        let opened = StreamMethod::<(), ()>::new(9).open(&client, "s", &()).await;
        let kind = RpcKind::streamed(9);
        assert_eq!(opened.unwrap_err(), RpcError::UnknownKind { kind });
        let opened = WATCH.open(&client, "nobody", &()).await;
        assert!(matches!(opened, Err(RpcError::UnknownPeer { .. })));
    })
    .await;
}

#[tokio::test]
async fn unread_streams_stop_their_producers_and_delay_no_call() {
    on_each_carrier(async |client, _server, service| {
        let mut unread = vec![WATCH.open(&client, "s", &()).await.unwrap()];
        for _ in 0..1024 {
            unread.push(FLOOD.open(&client, "s", &()).await.unwrap());
        }
        for lane in Lane::ALL {
            let length = LENGTH.with_lane(lane);
            assert_eq!(length.call(&client, "s", &"abc".to_owned()).await, Ok(3));
        }
        // Each side holds one window.
        assert_eq!(*service.flooded.borrow(), 1024 * 20);
        for number in 0..500 {
            assert_eq!(unread[1].recv().await, Ok(Some(number)));
        }
        drop(unread);
        service.value.closed().await;
    })
    .await;
}

#[tokio::test]
async fn a_dropped_reader_frees_its_producer_and_its_place() {
    on_each_carrier(async |client, _server, service| {
        let open = async || WATCH.open(&client, "s", &()).await;
        let mut watches = Vec::new();
        for _ in 0..20 {
            watches.push(open().await.unwrap());
        }
        let error = open().await.unwrap_err().to_string();
        assert!(error.contains("limit of 20 open streams"), "{error}");
        watches.pop();
        let _last = eventually(open, Result::is_ok).await;
        assert_eq!(service.value.receiver_count(), 20);
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_open_leaves_no_producer_and_a_cancelled_read_loses_no_item() {
    on_each_carrier(async |client, _server, service| {
        let mut watch = WATCH.open(&client, "s", &()).await.unwrap();
        for number in 0..30 {
            service.value.send_replace(number);
            tokio::select! {
                biased;
                _ = watch.recv() => panic!("no task has run"),
                _ = FLOOD.open(&client, "s", &()) => panic!("no task has run"),
                () = ready(()) => {}
            }
            assert_eq!(watch.recv().await, Ok(Some(number)));
        }
        drop(watch);
        service.value.closed().await;
    })
    .await;
}

#[tokio::test]
async fn the_end_of_either_side_breaks_the_stream_and_frees_the_producer() {
    for way in [
        "client shuts down",
        "server shuts down",
        "server is dropped",
    ] {
        on_each_carrier(async |client, server, service| {
            let mut watch = WATCH.open(&client, "s", &()).await.unwrap();
            let _unread = FLOOD.open(&client, "s", &()).await.unwrap();
            match way {
                "client shuts down" => client.shutdown().await,
                "server shuts down" => server.shutdown().await,
                _ => drop(server),
            }
            assert!(watch.recv().await.unwrap_err().maybe_executed(), "{way}");
            service.value.closed().await;
        })
        .await;
    }
}

fn quick_pings() -> TransportLimits {
    TransportLimits {
        ping_interval: Duration::from_millis(50),
        dead_after: Duration::from_secs(2),
        ..TransportLimits::default()
    }
}

#[test]
fn a_frozen_client_frees_the_producer() {
    for builder in carriers() {
        let serving = tokio::runtime::Runtime::new().unwrap();
        // This runtime's tasks run only within `block_on`.
        let mut calling = tokio::runtime::Builder::new_current_thread();
        let calling = calling.enable_all().build().unwrap();
        let bind = async |name| builder(name).limits(quick_pings()).bind().await.unwrap();
        let server = serving.block_on(bind("s"));
        let client = calling.block_on(bind("c"));
        let service = Service::default();
        server.serve(service.router());
        client.add_peer("s".parse().unwrap(), server.local_addr().into());
        let mut watch = calling.block_on(WATCH.open(&client, "s", &())).unwrap();
        serving.block_on(within(service.value.closed()));
        assert!(calling.block_on(within(watch.recv())).is_err());
    }
}

#[tokio::test]
async fn a_stream_outlasts_the_replacement_of_its_connection() {
    on_each_carrier(async |client, server, service| {
        let mut watch = WATCH.open(&client, "s", &()).await.unwrap();
        for number in 0..3 {
            client.remove_peer(&"s".parse().unwrap());
            client.add_peer("s".parse().unwrap(), server.local_addr().into());
            service.value.send_replace(number);
            assert_eq!(watch.recv().await, Ok(Some(number)));
        }
    })
    .await;
}

#[cfg(feature = "test-util")]
mod in_simulated_time {
    use rivven_core_types::{Incarnation, PeerIdentity, PeerRpc};

    use super::*;
    use crate::{MemoryHost, MemoryNetwork};

    fn hosts(network: &MemoryNetwork, service: &Service) -> [MemoryHost; 2] {
        [("c", 1), ("s", 2)].map(|(name, port)| {
            let host = network.host(([127, 0, 0, 1], port).into());
            let identity = PeerIdentity {
                name: name.parse().unwrap(),
                incarnation: Incarnation::from_bytes([0; 16]),
                cluster: None,
            };
            host.bind(identity).unwrap();
            host.serve(service.router());
            host
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_trip_carries_a_window_of_items() {
        let network = MemoryNetwork::new(1);
        let [client, _] = hosts(&network, &Service::default());
        let client: Arc<dyn PeerRpc> = Arc::new(client);
        let request = (100_000, Ending::Finish);
        let mut items = COUNT.open(&client, "s", &request).await.unwrap();
        while items.recv().await.unwrap().is_some() {}
        // The run call, the first pull, and three windows.
        assert!(network.traffic().calls <= 5, "{:?}", network.traffic());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_and_unread_streams_last_a_day() {
        let service = Service::default();
        let [client, _] = hosts(&MemoryNetwork::new(1), &service);
        let mut watch = WATCH.open(&client, "s", &()).await.unwrap();
        let mut unread = FLOOD.open(&client, "s", &()).await.unwrap();
        let day = Duration::from_secs(24 * 3600);
        assert!(tokio::time::timeout(day, watch.recv()).await.is_err());
        for number in 0..50 {
            service.value.send_replace(number);
            assert_eq!(watch.recv().await, Ok(Some(number)));
            assert_eq!(unread.recv().await, Ok(Some(number)));
        }
        drop((watch, unread));
        within(service.value.closed()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_host_breaks_the_stream() {
        for victim in 0..2 {
            let service = Service::default();
            let hosts = hosts(&MemoryNetwork::new(1), &service);
            let mut watch = WATCH.open(&hosts[0], "s", &()).await.unwrap();
            hosts[victim].shutdown();
            within(service.value.closed()).await;
            assert!(watch.recv().await.is_err());
        }
    }
}
