//! Percentiles of measured values, for benchmarks and tests.

use std::cmp::Ordering;

/// Sorts `values`, and returns the smallest one that at least `percent` (0 to 100) of them do not
/// exceed. This is the nearest-rank method. NaN sorts last. Returns `None` if `values` is empty.
#[doc(hidden)]
pub fn percentile<T: Copy + PartialOrd>(values: &mut [T], percent: f64) -> Option<T> {
    let is_nan = |value: &T| value.partial_cmp(value) != Some(Ordering::Equal);
    values.sort_by(|a, b| {
        a.partial_cmp(b)
            .unwrap_or_else(|| is_nan(a).cmp(&is_nan(b)))
    });
    // The tolerance keeps a rounding error from raising an exact rank, such as 99.9 % of 41,000.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss,
        reason = "the conversion saturates, and the rank is clamped"
    )]
    let rank = (percent * values.len() as f64 / 100.0 - 1e-6).ceil() as usize;
    values
        .get(rank.min(values.len()).saturating_sub(1))
        .copied()
}

/// The 50th [`percentile`]. Of an even number of values, it is the lower of the middle two.
#[doc(hidden)]
pub fn median<T: Copy + PartialOrd>(values: &mut [T]) -> Option<T> {
    percentile(values, 50.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_value_of_the_nearest_rank() {
        let mut values = [40, 15, 50, 20, 35];
        for (percent, expected) in [(0, 15), (20, 15), (21, 20), (50, 35), (100, 50), (200, 50)] {
            assert_eq!(percentile(&mut values, f64::from(percent)), Some(expected));
        }
        assert!(values.is_sorted());
        assert_eq!(percentile::<u8>(&mut [], 50.0), None);
    }

    #[test]
    fn rounding_does_not_raise_an_exact_rank() {
        for thousands in 1..=50 {
            let mut values: Vec<u32> = (1..=thousands * 1000).collect();
            assert_eq!(percentile(&mut values, 99.9), Some(thousands * 999));
        }
    }

    #[test]
    fn the_median_is_the_lower_middle_value_and_nan_sorts_last() {
        assert_eq!(median(&mut [4, 1, 3, 2]), Some(2));
        assert_eq!(median(&mut [f64::NAN, 2.0, 1.0]), Some(2.0));
    }
}
