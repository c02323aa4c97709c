//! Converts acknowledgement batches into ranges.

use std::ops::Range;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::share_groups::Acknowledgement::{
    self, Accept, Gap, Reject, Release, Renew,
};

use super::refused;
use crate::handlers::authorized::Refused;
use crate::protocol::requests::share::AcknowledgementBatch;

/// The maximum number of ranges of one partition. No window has as many.
const MAX_RANGES: usize = 65_536;

pub(super) fn ranges(
    batches: &[AcknowledgementBatch],
    renews: bool,
) -> Result<Vec<(Range<i64>, Acknowledgement)>, Refused> {
    let invalid = |rule| refused(Kafka::InvalidRequest, rule);
    let (mut ranges, mut at) = (Vec::new(), 0);
    for AcknowledgementBatch { first, last, types } in batches {
        if *first < at || !(*first..i64::MAX).contains(last) {
            return Err(invalid("acknowledged ranges must ascend without overlap"));
        }
        if types.len() != 1 && types.len() as u64 != last.abs_diff(*first) + 1 {
            return Err(invalid(
                "a range needs one acknowledge type, or one for each offset",
            ));
        }
        at = *first;
        for run in types.chunk_by(|a, b| a == b) {
            let kind = [Gap, Accept, Release, Reject, Renew]
                .get(usize::from(run[0]))
                .copied();
            let kind = kind.filter(|kind| renews || *kind != Renew);
            let kind =
                kind.ok_or_else(|| invalid("this request cannot have that acknowledge type"))?;
            let end = if types.len() == 1 {
                last + 1
            } else {
                at.saturating_add_unsigned(run.len() as u64)
            };
            if ranges.len() == MAX_RANGES {
                return Err(invalid(
                    "more offsets are acknowledged than a member can hold",
                ));
            }
            ranges.push((std::mem::replace(&mut at, end)..end, kind));
        }
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Batch = (i64, i64, &'static [u8]);

    fn convert(batches: &[Batch]) -> Result<Vec<(Range<i64>, Acknowledgement)>, i16> {
        let batch = |&(first, last, types): &Batch| AcknowledgementBatch {
            first,
            last,
            types: types.into(),
        };
        ranges(&batches.iter().map(batch).collect::<Vec<_>>(), false).map_err(|error| error.code)
    }

    #[test]
    fn equal_types_become_one_range_and_malformed_batches_are_refused() {
        let converted = convert(&[(2, 5, &[1, 1, 0, 3]), (7, i64::MAX - 1, &[2])]);
        assert_eq!(
            converted.unwrap(),
            [
                (2..4, Accept),
                (4..5, Gap),
                (5..6, Reject),
                (7..i64::MAX, Release)
            ]
        );
        let malformed: [Batch; 7] = [
            (1, 0, &[1]),
            (-1, 0, &[1]),
            (0, i64::MAX, &[1]),
            (0, 0, &[]),
            (0, 2, &[1, 1]),
            (0, 0, &[4]),
            (0, 0, &[255]),
        ];
        for batch in malformed {
            assert_eq!(convert(&[batch]), Err(42), "{batch:?}");
        }
        assert_eq!(convert(&[(0, 5, &[1]), (5, 6, &[1])]), Err(42));
    }
}
