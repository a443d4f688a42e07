//! Quantiles by the nearest-rank method: each is a value that was measured.

use serde::{Deserialize, Serialize};

/// Quantiles of durations in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    pub p50: f64,
    pub p95: f64,
    pub p99: f64,
    pub max: f64,
    pub min: f64,
    /// Number of samples.
    pub n: usize,
    /// In the order of measurement.
    pub samples: Vec<f64>,
}

impl Quantiles {
    /// Adds a measurement.
    pub fn add(&mut self, value: f64) {
        let mut samples = std::mem::take(&mut self.samples);
        samples.push(value);
        *self = samples.into_iter().collect();
    }
}

impl FromIterator<f64> for Quantiles {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        let samples: Vec<f64> = values.into_iter().map(|value| (value * 1000.0).round() / 1000.0).collect();
        let mut sorted = samples.clone();
        sorted.sort_unstable_by(f64::total_cmp);
        let rank = |share: f64| {
            let rank = (share * sorted.len() as f64).ceil() as usize;
            sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied().unwrap_or_default()
        };
        let (p50, p95, p99, max) = (rank(0.5), rank(0.95), rank(0.99), rank(1.0));
        Self { p50, p95, p99, max, min: sorted.first().copied().unwrap_or_default(), n: sorted.len(), samples }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_values_that_were_measured() {
        let quantiles: Quantiles = (1..=200).rev().map(f64::from).collect();
        assert_eq!((quantiles.p50, quantiles.p95, quantiles.p99, quantiles.max), (100.0, 190.0, 198.0, 200.0));
        assert_eq!((quantiles.min, quantiles.n), (1.0, 200));
    }

    #[test]
    fn quantiles_are_zero_when_empty_and_equal_for_one_sample() {
        let mut quantiles = Quantiles::default();
        assert_eq!((quantiles.p50, quantiles.n), (0.0, 0));
        quantiles.add(7.5);
        assert_eq!((quantiles.p50, quantiles.p99, quantiles.max, quantiles.n), (7.5, 7.5, 7.5, 1));
    }
}
