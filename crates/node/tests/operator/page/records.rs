//! The views of one topic and of one group.

use rivven_cluster::types::{BatchBuilder, Compression, ProducerEpoch, ProducerId};
use rivven_coordinator::codecs::compress;
use rivven_harness::kafka::KafkaClient;

use super::{Browser, ENTER, GROUP, HAS_NO_MARKUP, LIMIT, TAB};

const OFFSETS: &str = "[...document.querySelectorAll('.record')].map((r) => r.dataset.key).join()";
const JSON: &str = r#"{"id":12345678901234567890,"2":[],"note":"<img src=x> \"}"}"#;
const INDENTED: &str = r#"{
  "id": 12345678901234567890,
  "2": [],
  "note": "<img src=x> \"}"
}"#;

/// Writes a partition's first batch of a new producer.
async fn write(client: &KafkaClient, partition: u32, builder: BatchBuilder) {
    let (id, epoch) = client.init_producer_id(LIMIT).await.unwrap();
    let (id, epoch) = (ProducerId::new(id), ProducerEpoch::new(epoch));
    let builder = builder.producer(id, epoch, 0);
    let pack = |plain: &[u8]| compress(Compression::Lz4, plain, &Default::default());
    let batch = builder.build_compressed(1 << 20, Compression::Lz4, pack);
    let batch = batch.unwrap();
    let written = client.produce_batch("orders", partition, &batch, LIMIT);
    written.await.unwrap();
}

fn go(browser: &Browser, link: &str) {
    browser.eval(&format!("location.hash = '#/{link}'"));
}

fn shows(browser: &Browser, offsets: &str) {
    browser.wait_until(&format!("{OFFSETS} === '{offsets}'"));
}

/// The topic `orders` has no records yet, and [`GROUP`] has an offset in it.
pub(super) async fn are_shown_as_text_filtered_and_followed(
    browser: &Browser,
    client: &KafkaClient,
) {
    let long = format!("{}the end", "x".repeat(100_000));
    let headers: [(&[u8], _); 1] = [(b"<img src=x>", Some(&b"trace-1"[..]))];
    let first = BatchBuilder::new(0)
        .record_with_headers(1_000, Some(b"<img src=x>"), Some(JSON.as_bytes()), &headers)
        .record(3_000, None, Some(long.as_bytes()));
    write(client, 7, first).await;
    let second = BatchBuilder::new(0)
        .record(2_000, Some(b"gone"), None)
        .record(4_000, None, Some(b"\0\xffAB"));
    write(client, 59, second).await;

    go(browser, "records?topic=orders");
    shows(browser, "59:1,7:1,59:0,7:0");
    browser.eval("document.querySelector('[name=reload]').focus()");
    browser.press(&format!("{TAB}{ENTER}"));
    browser.wait_for_text(&["tombstone", "00000  00 ff 41 42", "..AB"]);
    browser.eval("document.querySelectorAll('.record').forEach((r) => r.open = true)");
    browser.wait_for_text(&[INDENTED, "trace-1", "xxthe end"]);
    assert_eq!(browser.eval(HAS_NO_MARKUP), true);

    go(browser, "records?topic=orders&from=time&at=2500");
    shows(browser, "7:1,59:1");
    browser.eval("document.querySelector('.pager a').click()");
    shows(browser, "7:0,59:0");
    browser.eval("document.querySelector('[name=live]').click()");
    browser.press("/THE END");
    shows(browser, "7:1");
    let later = BatchBuilder::new(0)
        .record(5_000, None, Some(b"the end again"))
        .record(6_000, None, Some(b"other"));
    write(client, 0, later).await;
    shows(browser, "0:0,7:1");

    go(browser, "configs?topic=orders&filter=retention.ms");
    browser.wait_for_text(&["Configs of orders", "retention.ms", "default"]);
    go(browser, "groups?topic=orders");
    browser.wait_for_text(&["Consumer groups of orders", GROUP]);
    browser.eval("document.querySelector('tbody a').click()");
    browser.wait_for_text(&["Lag of"]);
    browser.eval("document.querySelector('.tabs :last-child').click()");
    browser.wait_for_text(&["This group has no members"]);
}

pub(super) async fn end_with_their_topic(browser: &Browser, client: &KafkaClient) {
    go(browser, "records?topic=orders&live=true");
    browser.wait_for_text(&["the end again"]);
    client.delete_topic("orders", LIMIT).await.unwrap();
    // This refreshes the page at once.
    browser.eval("document.dispatchEvent(new Event('visibilitychange'))");
    let text = browser.wait_for_text(&["there is no topic \"orders\""]);
    assert!(!text.contains("the end again"), "{text}");
}
