//! Helpers for the serde form of the spec, which is the manifest.

use super::amount::{Amount, Unit};
use crate::units::Span;
use ipnet::IpNet;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

/// The highest file mode. It allows the read, write and execute bits, but not setuid, setgid or
/// sticky.
pub const FILE_MODE_MAX: u16 = 0o777;

/// Whether a field can be omitted. That freezes the meaning of its absence, so it's only for
/// `None`, `false` and empty collections.
pub(super) fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A default for a serde attribute.
pub(super) const fn seconds<const N: u64>() -> Duration {
    Duration::from_secs(N)
}

/// A default for a serde attribute.
pub(super) const fn count<const N: u32>() -> u32 {
    N
}

/// The schema of a map. schemars' own doesn't describe the keys.
pub(super) fn keyed<K: JsonSchema, V: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let keys = generator.subschema_for::<K>();
    let values = generator.subschema_for::<V>();
    json_schema!({ "type": "object", "propertyNames": keys, "additionalProperties": values })
}

/// Lets a schema accept `T` as a shorthand.
pub(super) fn or<T: JsonSchema>(schema: &mut Schema) {
    let settings = schemars::generate::SchemaSettings::default()
        .with(|settings| settings.inline_subschemas = true);
    let short = T::json_schema(&mut settings.into_generator());
    *schema = json_schema!({ "anyOf": [schema, short] });
}

/// How a manifest writes a value whose own type has another serde form.
pub(super) trait Form: Serialize + DeserializeOwned {
    type Value;
    fn of(value: &Self::Value) -> Self;
    fn value(self) -> Self::Value;
}

/// Writes a field in the form `F`, like serde_with's `As`: `#[serde(with = "As::<Span>")]`.
pub(super) struct As<F>(PhantomData<F>);

impl<F: Form> As<F> {
    pub(super) fn serialize<S: Serializer>(value: &F::Value, out: S) -> Result<S::Ok, S::Error> {
        F::of(value).serialize(out)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<F::Value, D::Error> {
        F::deserialize(from).map(F::value)
    }
}

impl<F: JsonSchema> JsonSchema for As<F> {
    fn schema_name() -> Cow<'static, str> {
        format!("As{}", F::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        F::json_schema(generator)
    }
}

impl<F: Form> Form for Option<F> {
    type Value = Option<F::Value>;

    fn of(value: &Self::Value) -> Self {
        value.as_ref().map(F::of)
    }

    fn value(self) -> Self::Value {
        self.map(F::value)
    }
}

impl<F: Form> Form for Vec<F> {
    type Value = Vec<F::Value>;

    fn of(values: &Self::Value) -> Self {
        values.iter().map(F::of).collect()
    }

    fn value(self) -> Self::Value {
        self.into_iter().map(F::value).collect()
    }
}

impl Form for Span {
    type Value = Duration;

    fn of(value: &Duration) -> Self {
        Self(*value)
    }

    fn value(self) -> Duration {
        self.0
    }
}

/// Declares a newtype that is the text form of a value, from the value's format string and its
/// parser.
macro_rules! forms {
    ($($(#[$doc:meta])* $vis:vis $name:ident($value:ty) = $format:literal, $parse:ident;)+) => { $(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        $vis struct $name($vis $value);

        impl Form for $name {
            type Value = $value;

            fn of(value: &$value) -> Self {
                Self(*value)
            }

            fn value(self) -> $value {
                self.0
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                $parse(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    )+ };
}

forms! {
    /// A whole percentage from 0 to 100: `10` or `10%`.
    pub Percent(u8) = "{}%", percent;
    /// A ratio in whole percent: `0.25` or `25%`.
    pub Ratio(u8) = "{}%", ratio;
    /// File permissions in octal: `0444`.
    pub FileMode(u16) = "{:04o}", file_mode;
    /// An IP address. IPv4-mapped addresses become IPv4 addresses.
    pub(super) Address(IpAddr) = "{}", address;
    /// A network in CIDR notation, or a single address.
    pub(super) Network(IpNet) = "{}", network;
}

fn percent(text: &str) -> Result<u8, String> {
    let percent = text.strip_suffix('%').unwrap_or(text).parse().ok();
    let percent = percent.filter(|percent| *percent <= 100);
    percent.ok_or_else(|| format!("{text:?} is not a percentage: write 0 to 100"))
}

fn ratio(text: &str) -> Result<u8, String> {
    let ratio = text.parse::<Amount>().ok().filter(|ratio| ratio.unit() != Unit::Time);
    let is_equal = |percent: &u8| ratio.is_some_and(|ratio| ratio.is_percent(*percent));
    let refuse = || format!("{text:?} is not a ratio in whole percent: write 0.25 or 25%");
    (0..=100).find(is_equal).ok_or_else(refuse)
}

fn file_mode(text: &str) -> Result<u16, String> {
    let mode = u16::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok();
    mode.filter(|mode| *mode <= FILE_MODE_MAX).ok_or_else(|| {
        format!("{text:?} is not a mode: write up to {FILE_MODE_MAX:o} in octal digits, as in 0440")
    })
}

fn address(text: &str) -> Result<IpAddr, String> {
    let address = text.parse::<IpAddr>().map_err(|_| format!("{text:?} is not an IP address"))?;
    Ok(address.to_canonical())
}

fn network(text: &str) -> Result<IpNet, String> {
    let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| format!("{text:?} is not a network: write it as in 10.0.0.0/8"))
}
