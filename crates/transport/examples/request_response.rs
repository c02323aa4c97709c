//! A request and its response over QUIC. Each node has its own certificate from one CA.

use rivven_transport::{CertificateAuthority, QuicConfig, Security, Transport};
use rivven_transport::{Router, RpcKind, RpcRequest, RpcResponse};

const GREET: RpcKind = RpcKind::user(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let ca = CertificateAuthority::create("demo".parse()?, 30)?; // valid for 30 days
    let bind = async |name: &str| {
        let security = Security::MutualTls(ca.tls_config(name, 30)?);
        let builder = Transport::builder(name, "127.0.0.1:0", security);
        builder.quic(QuicConfig::default()).bind().await
    };
    let (server, client) = (bind("server").await?, bind("client").await?);
    let router = Router::new().on(GREET, |peer, request| async move {
        let greeting = String::from_utf8_lossy(&request.body);
        Ok(RpcResponse::new(format!("{greeting}, {}", peer.name)))
    });
    server.serve(std::sync::Arc::new(router));

    client.add_peer("server".parse()?, server.local_addr().into());
    let response = client.send("server", RpcRequest::new(GREET, "hi")).await?;
    assert_eq!(response.body, "hi, client");
    println!("{}", String::from_utf8_lossy(&response.body));
    tokio::join!(client.shutdown(), server.shutdown());
    Ok(())
}
