//! Decimals, which Avro and Confluent's Protobuf type both encode as a big-endian two's complement and a scale.

use apache_avro::{BigDecimal, Decimal};

use crate::error::{DecodeError, Result};
use crate::limits::{MAX_DECIMAL_BYTES, MAX_DECIMAL_SCALE};

/// The exact digits, without an exponent.
pub(crate) fn text(unscaled: &[u8], scale: i64) -> Result<String> {
    if unscaled.len() > MAX_DECIMAL_BYTES || scale.unsigned_abs() > MAX_DECIMAL_SCALE {
        return Err(DecodeError::mismatch(format!(
            "a decimal has {} bytes and the scale {scale}; the limits are {MAX_DECIMAL_BYTES} and {MAX_DECIMAL_SCALE}",
            unscaled.len()
        )));
    }
    let unscaled =
        Decimal::new(if unscaled.is_empty() { &[0][..] } else { unscaled }).map_err(DecodeError::mismatch)?;
    Ok(BigDecimal::new(unscaled.into(), scale).to_plain_string())
}
