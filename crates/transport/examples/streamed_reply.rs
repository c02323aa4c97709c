//! A typed call and a streamed reply, over TCP.

use rivven_transport::{Method, Router, RpcKind, Security, StreamMethod, Transport};

const ADD: Method<(u32, u32), u64> = Method::new(RpcKind::user(1));
const ROWS: StreamMethod<u32, String> = StreamMethod::new(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let security = Security::shared_secret("use 32 random bytes, at least 16")?;
    let bind = |name| Transport::builder(name, "127.0.0.1:0", security.clone()).bind();
    let server = bind("server").await?;
    let client = bind("client").await?;
    let router = Router::new()
        .on_call(ADD, async |_peer, (a, b)| Ok(u64::from(a) + u64::from(b)))
        .on_stream(ROWS, |_peer, count, rows| async move {
            for number in 0..count {
                rows.send(&format!("row {number}")).await?; // waits for a slow reader
            }
            Ok(())
        });
    server.serve(std::sync::Arc::new(router));
    client.add_peer("server".parse()?, server.local_addr().into());

    assert_eq!(ADD.call(&client, "server", &(2, 3)).await?, 5);
    let mut rows = ROWS.open(&client, "server", &3).await?;
    while let Some(row) = rows.recv().await? {
        println!("{row}");
    }
    tokio::join!(client.shutdown(), server.shutdown());
    Ok(())
}
