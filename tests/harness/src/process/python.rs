//! Finds the Python interpreter for third-party clients.

use std::process::Stdio;

use tokio::process::Command;

/// The Python that has confluent-kafka, if there is one. `RIVVEN_PYTHON` names it.
pub async fn python_with_librdkafka() -> Option<String> {
    let python = std::env::var("RIVVEN_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let mut check = Command::new(&python);
    check.args(["-c", "import confluent_kafka"]);
    check.stdout(Stdio::null()).stderr(Stdio::null());
    let works = check.status().await.is_ok_and(|status| status.success());
    works.then_some(python)
}
