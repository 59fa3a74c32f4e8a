//! The string forms of enum values, as users and the API see them.

/// Declares an enum with one string for each value, which its `Display` and `FromStr` use. Serde still uses the
/// variants' names.
macro_rules! words {
    ($(#[$outer:meta])* $vis:vis enum $type:ident {
        $($(#[$inner:meta])* $variant:ident = $word:literal,)+
    }) => {
        $(#[$outer])*
        $vis enum $type {
            $($(#[$inner])* $variant,)+
        }

        impl $type {
            /// All values, in the order of their words.
            pub const ALL: [Self; Self::WORDS.len()] = [$(Self::$variant),+];
            /// The words for all values.
            pub const WORDS: [&'static str; [$($word),+].len()] = [$($word),+];
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $word,)+
                })
            }
        }

        impl std::str::FromStr for $type {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($word => Ok(Self::$variant),)+
                    _ => {
                        let known = Self::WORDS.join(" or ");
                        Err(format!("{text:?} is not valid: write {known}"))
                    }
                }
            }
        }
    };
}

pub(crate) use words;
