//! A work queue. A job that its worker releases is delivered again.
use rivven_coordinator::ClusterCoordinator;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let builder = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path());
    let node = builder.standalone().start().await?;
    node.ready(std::time::Duration::from_secs(30)).await?;
    let client = node.client();
    client.create_topic("jobs", 3).await?;

    let mut worker = client.share_consumer("workers", ["jobs"]).await?;
    for job in ["resize", "flaky", "broken"] {
        client.produce("jobs", job, job).await?;
    }
    for _ in 0..4 {
        let job = worker.next().await?;
        println!("{}, delivery {}", job.value_text(), job.delivery_count());
        match (&*job.value_text(), job.delivery_count()) {
            ("flaky", 1) => job.release().await?,
            ("broken", _) => job.reject().await?,
            _ => job.accept().await?,
        }
    }
    worker.close().await?;
    node.shutdown().await;
    Ok(())
}
