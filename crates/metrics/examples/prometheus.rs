//! Installs the recorder and prints what a scrape would get.

fn main() -> Result<(), String> {
    let recorder = rivven_metrics::install()?;
    let scrape = recorder.render();
    assert!(scrape.contains("rivven_isr_fetch_failures_total 0"));
    print!("{scrape}");
    Ok(())
}
