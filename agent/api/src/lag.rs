//! The `lag` parameter of the health paths: bytes with Patroni's units, transactions, or an age.

use regent_core::EngineKind;
use regent_core::view::MemberView;

/// How far a replica may be behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagLimit {
    /// A plain number: bytes (PostgreSQL) or transactions.
    Amount(u64),
    /// With a unit of size: bytes, PostgreSQL only.
    Bytes(u64),
    /// A maximum age in milliseconds, for any engine.
    Age(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LagError {
    #[error("lag '{0}' is invalid: give a number, bytes as 16kB, 10MB, 1GB, 1TB, or an age as 500ms, 5s, 1min")]
    Malformed(String),
    /// A size in bytes for an engine that counts transactions.
    #[error("lag '{0}' is in bytes, but {1} counts transactions: give a plain number of transactions or an age such as 2s")]
    BytesUnsupported(String, EngineKind),
}

impl LagLimit {
    /// Reads `10MB`, `16 kB`, `1048576`, `2s`; units as in PostgreSQL's settings, where `kB` is 1024 bytes.
    pub(crate) fn parse(text: &str, engine: Option<EngineKind>) -> Result<Self, LagError> {
        let malformed = || LagError::Malformed(text.to_owned());
        let trimmed = text.trim();
        let digits = trimmed.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let (number, unit) = trimmed.split_at(digits);
        let number: f64 = number.parse().map_err(|_| malformed())?;
        let scaled = |factor: f64| (number * factor).round() as u64;
        let bytes = |exponent: i32| Self::Bytes(scaled(1024_f64.powi(exponent)));
        let lag = match unit.trim() {
            "" => Self::Amount(scaled(1.0)),
            "B" => bytes(0),
            "kB" => bytes(1),
            "MB" => bytes(2),
            "GB" => bytes(3),
            "TB" => bytes(4),
            "ms" => Self::Age(scaled(1.0)),
            "s" => Self::Age(scaled(1000.0)),
            "min" => Self::Age(scaled(60_000.0)),
            _ => return Err(malformed()),
        };
        match (lag, engine) {
            (Self::Bytes(_), Some(engine @ (EngineKind::Mysql | EngineKind::Mariadb))) => {
                Err(LagError::BytesUnsupported(text.to_owned(), engine))
            }
            _ => Ok(lag),
        }
    }

    /// Whether the lag of `member` is within this limit. An unknown lag is not.
    pub(crate) fn allows(self, member: &MemberView) -> bool {
        match self {
            Self::Amount(max) | Self::Bytes(max) => member.lag.is_some_and(|lag| lag <= max),
            Self::Age(max) => member.lag_ms.is_some_and(|lag| lag <= max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_patroni_size_units_and_time_units() {
        let cases = [
            ("1048576", LagLimit::Amount(1 << 20)),
            ("10MB", LagLimit::Bytes(10 << 20)),
            ("1kB", LagLimit::Bytes(1024)),
            ("16 kB", LagLimit::Bytes(16 << 10)),
            ("1.5GB", LagLimit::Bytes(3 << 29)),
            ("1TB", LagLimit::Bytes(1 << 40)),
            ("7B", LagLimit::Bytes(7)),
            ("500ms", LagLimit::Age(500)),
            ("2s", LagLimit::Age(2000)),
            ("1min", LagLimit::Age(60_000)),
        ];
        for (text, expected) in cases {
            assert_eq!(LagLimit::parse(text, Some(EngineKind::Postgres)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_lag_is_rejected_with_a_hint() {
        for text in ["", "MB", "10mb", "10XB", "-5", "1e3kB"] {
            assert!(matches!(LagLimit::parse(text, None), Err(LagError::Malformed(_))), "{text}");
        }
        let error = LagLimit::parse("10MB", Some(EngineKind::Mysql)).expect_err("transactions");
        assert!(error.to_string().contains("transactions"), "{error}");
    }
}
