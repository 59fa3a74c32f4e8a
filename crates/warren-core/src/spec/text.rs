//! Values that manifests, the API and storage all write as text, such as `64Mi`, `30s` or
//! `blue-green`.

use super::form::{Address, FileMode, Network, Percent, Ratio};
use super::ingress::RoutePath;
use super::port_range::{PortRange, TargetRange};
use super::{
    AddressMode, Advance, Amount, Analysis, AppProtocol, Baseline, BeforeRelease, Bound,
    ChannelName, Condition, Confidence, Constraint, FailureAction, FileName, HookFormat, HookPoint,
    HookUrl, Image, LabelKey, MetricName, MetricSource, OnDisconnect, OnUpdate, Order, PortName,
    ProfileName, Protocol, ProxyProtocol, PullPolicy, Quantity, RestartCondition, RetryPolicy,
    RoleName, RouteHost, RouteTls, RuleValue, SPAN_MAX, ServiceName, Signal, Sticky, Strategy,
    TargetPort, TriggerAction, VolumeName,
};
use super::{
    Alias, AppName, Device, ExtraHost, Gpus, LinuxCapability, ModeName, Namespace, NetworkMode,
    NetworkName, OnChangedData, Overlap, Propagation, Smoke, TokenName, Ulimit,
};
use crate::units::{Bytes, MilliCpu, Span, Weight};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use strum::VariantNames as _;

/// Derives serde and a JSON Schema from `FromStr` and `Display`. For `words`, the schema also lists
/// the values.
macro_rules! text {
    (words: $($word:ident),+; others: $($other:ident),+) => {
        $(text!($word, "enum": $word::VARIANTS);)+
        $(text!($other,);)+

        fn parse_as(format: &str, text: &str) -> Result<(), String> {
            match format {
                $(stringify!($word) => text.parse::<$word>().map(drop),)+
                $(stringify!($other) => {
                    text.parse::<$other>().map(drop).map_err(|error| error.to_string())
                })+
                _ => Ok(()),
            }
        }
    };
    ($type:ident, $($schema:tt)*) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                out.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(D::Error::custom)
            }
        }

        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "format": stringify!($type), $($schema)* })
            }
        }
    };
}

text! {
    words: AddressMode, Analysis, AppProtocol, Baseline, Bound, Confidence, FailureAction,
        HookFormat, HookPoint, ModeName, OnUpdate, Order, Overlap, Namespace, Protocol,
        PullPolicy, RestartCondition, RetryPolicy, Strategy, TriggerAction, OnChangedData,
        ProxyProtocol, Propagation, BeforeRelease;
    others: Address, Advance, Amount, Bytes, Condition, Constraint, FileMode, FileName, HookUrl,
        Image, LabelKey, MetricName, MetricSource, MilliCpu, Network, OnDisconnect, Percent,
        PortName, PortRange, ProfileName, Quantity, Ratio, RoleName, RouteHost, RoutePath, RouteTls,
        RuleValue, ServiceName, Signal, Span, Sticky, TargetPort, TargetRange, TokenName,
        VolumeName, Weight, Device, ExtraHost, Gpus, LinuxCapability, Ulimit, Alias, AppName,
        NetworkName, Smoke, NetworkMode, ChannelName
}

/// Validates a string of a manifest. `format` is that of its JSON Schema.
///
/// # Errors
/// What's wrong with the text, and what to write instead.
pub fn check_text(format: &str, text: &str) -> Result<(), String> {
    if format == "Span" && text.parse::<Span>()?.0 > SPAN_MAX {
        return Err(format!("{text} is longer than a year: is the unit right?"));
    }
    parse_as(format, text)
}
