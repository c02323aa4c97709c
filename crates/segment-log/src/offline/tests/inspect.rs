//! Inspection of the logs of a stopped node.

use crate::tests::*;

#[test]
fn inspection_distinguishes_corruption_from_a_torn_tail_and_changes_nothing() {
    let (vfs, mut log) = filled(0, 6);
    flush(&mut log);
    fill(&mut log, 1, 1);
    let end = log.log_end();
    drop(log);
    let report_of = |verify| crate::inspect(&vfs, Path::new(DIR), verify).unwrap();
    let [report] = report_of(true).try_into().unwrap();
    assert_eq!((report.log_start, report.end), (o(0), end));
    assert_eq!(report.epochs, [(e(0), o(0)), (e(1), o(12))]);
    assert_eq!(report.segments.len(), segment_files(&vfs).len());
    assert_eq!((&report.problem, &report.remark), (&None, &None));
    assert_eq!(report.durable_mark, Some(o(12)));
    let batches: u64 = report.segments.iter().map(|s| s.batches).sum();
    assert_eq!(batches, 7);
    // The last batch was never durable.
    let active = segment_files(&vfs).pop().unwrap();
    let length = usize::try_from(report.segments.last().unwrap().file_bytes).unwrap();
    vfs.flip_bit(&active, length - 1, 0).unwrap();
    assert_eq!(report_of(false)[0].remark, None, "the headers are valid");
    let [torn] = report_of(true).try_into().unwrap();
    assert!(torn.problem.is_none() && torn.remark.unwrap().contains("torn"));
    vfs.flip_bit(&segment_files(&vfs)[0], 90, 1).unwrap();
    let [corrupted] = report_of(true).try_into().unwrap();
    assert!(corrupted.problem.unwrap().contains("CRC"));
}

#[test]
fn damage_above_the_durable_mark_is_a_problem_exactly_if_recovery_refuses_it() {
    let (vfs, log) = filled(0, 2);
    let length = everything(&log).len();
    drop(log);
    let [segment] = segment_files(&vfs).try_into().unwrap();
    let mut refused = 0;
    for byte in 0..length {
        let vfs = vfs.copy();
        vfs.flip_bit(&segment, byte, 0).unwrap();
        let reports = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
        let is_refused = store(&vfs).open_log(partition()).is_err();
        assert_eq!(reports[0].problem.is_some(), is_refused, "byte {byte}");
        refused += usize::from(is_refused);
    }
    assert!(0 < refused && refused < length, "{refused} of {length}");
}

#[test]
fn each_missing_segment_is_a_problem() {
    let (vfs, mut log) = filled(0, 6);
    flush(&mut log);
    drop(log);
    let segments = segment_files(&vfs);
    assert!(segments.len() > 1);
    for segment in segments {
        let vfs = vfs.copy();
        vfs.remove_file(&segment).unwrap();
        let reports = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
        assert!(reports[0].problem.is_some(), "{}", segment.display());
    }
}
