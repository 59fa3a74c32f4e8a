//! The declaration of metrics. Core measures nothing, but it is the only crate that all others
//! import.

/// A metric, as the reference describes it.
#[derive(Clone, Copy, Debug)]
pub struct MetricDescriptor {
    /// The name in Prometheus.
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    /// The names of the labels.
    pub labels: &'static [&'static str],
    /// What is measured, with its unit.
    pub help: &'static str,
}

/// Declares metrics. Each becomes a function with the name that Prometheus shows. It takes the
/// values of the labels and returns a `Counter`, `Gauge` or `Histogram` of the `metrics` crate. The
/// doc comment is the help text for users, and `ALL` lists the metrics of the module.
///
/// ```text
/// warren_core::metrics! {
///     /// Images that were pulled, by result (ok, failed).
///     counter warren_images_pulled_total(result);
/// }
///
/// warren_images_pulled_total("ok").increment(1);
/// ```
#[macro_export]
macro_rules! metrics {
    (@type counter) => { ::metrics::Counter };
    (@type gauge) => { ::metrics::Gauge };
    (@type histogram) => { ::metrics::Histogram };
    ($($(#[doc = $help:literal])+ $kind:ident $name:ident($($label:ident),*);)+) => {
        /// The metrics of this module.
        pub const ALL: &[$crate::metrics::MetricDescriptor] = &[$(
            $crate::metrics::MetricDescriptor {
                name: stringify!($name),
                kind: stringify!($kind),
                labels: &[$(stringify!($label)),*],
                help: concat!($($help),+).trim_ascii(),
            }
        ),+];

        $(
            $(#[doc = $help])+
            pub(crate) fn $name(
                $($label: impl Into<::metrics::SharedString>),*
            ) -> $crate::metrics!(@type $kind) {
                ::metrics::$kind!(stringify!($name) $(, stringify!($label) => $label)*)
            }
        )+
    };
}
