//! The standard `process_` metrics, on Linux.

#[cfg(target_os = "linux")]
pub(super) fn write(text: &mut String) {
    use super::exposition::write;
    use crate::metrics::*;

    // The library's own collector would round the CPU time to whole seconds.
    let process = metrics_process::collector::collect();
    let cpu = process.cpu_seconds_total.map(|cpu| (Vec::new(), cpu));
    write(text, PROCESS_CPU_SECONDS.metric(), cpu);
    for (gauge, value) in [
        (PROCESS_RESIDENT_MEMORY_BYTES, process.resident_memory_bytes),
        (PROCESS_VIRTUAL_MEMORY_BYTES, process.virtual_memory_bytes),
        (PROCESS_OPEN_FDS, process.open_fds),
        (PROCESS_MAX_FDS, process.max_fds),
        (PROCESS_THREADS, process.threads),
        (PROCESS_START_TIME_SECONDS, process.start_time_seconds),
    ] {
        write(text, gauge.metric(), value.map(|value| (Vec::new(), value)));
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn write(_: &mut String) {}
