//! Tokens: `WRN-1-<SHA-256 of the CA's certificate>-<secret>` for joining machines, and the same
//! with `WRA-1-` for API clients. The hash pins the cluster that the holder should trust. The
//! secret authenticates the holder to the cluster, which stores only its hash.

use super::{TrustError, hex, random, unhex};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// The prefix of a join token.
const JOIN: &str = "WRN-1-";

/// The prefix of an access token.
const ACCESS: &str = "WRA-1-";

/// The length of a secret: 128 bits, which nobody can guess.
const SECRET_BYTES: usize = 16;

/// The secret half of a token.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(Zeroizing<[u8; SECRET_BYTES]>);

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret")
    }
}

impl TokenSecret {
    /// Generates a new secret.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn generate() -> Result<Self, TrustError> {
        random().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// Reads 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        unhex(text).map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// The secret as 32 hexadecimal digits.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(hex(self.0.as_slice()))
    }

    /// The SHA-256 hash of the secret, which the cluster stores. A secret of 128 random bits needs
    /// no slow hash.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.0.as_slice()).into()
    }
}

/// A string that isn't a token. The error doesn't echo it, since it may be most of a real token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// The text has another prefix.
    #[error("the token must begin with {prefix}: copy all of what `{command}` printed")]
    Prefix {
        /// The expected prefix.
        prefix: &'static str,
        /// The command that prints a token.
        command: &'static str,
    },
    /// A part of the token is missing or wrong.
    #[error(
        "the token is incomplete: after {prefix}, it has 64 hexadecimal digits, a dash and 32 more; copy all of what \
         `{command}` printed"
    )]
    Parts {
        /// The prefix of the token.
        prefix: &'static str,
        /// The command that prints a token.
        command: &'static str,
    },
}

macro_rules! tokens {
    ($($(#[$doc:meta])* $name:ident: $prefix:expr, $command:literal,)*) => {
        $($(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct $name {
            /// The SHA-256 hash of the CA's certificate, which stops others from impersonating the
            /// cluster.
            pub authority: [u8; 32],
            /// The secret that authenticates the holder.
            pub secret: TokenSecret,
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{}-{}", $prefix, hex(&self.authority), *self.secret.to_text())
            }
        }

        impl FromStr for $name {
            type Err = TokenError;

            fn from_str(text: &str) -> Result<Self, TokenError> {
                let prefix = $prefix;
                let command = $command;
                let missing = TokenError::Parts { prefix, command };
                let parts = text.trim().strip_prefix(prefix);
                let parts = parts.ok_or(TokenError::Prefix { prefix, command })?;
                let (authority, secret) = parts.split_once('-').ok_or(missing)?;
                let authority = unhex(authority).ok_or(missing)?;
                let secret = TokenSecret::parse(secret).ok_or(missing)?;
                Ok(Self { authority, secret })
            }
        })*
    };
}

tokens! {
    /// The token that a machine needs to join.
    JoinToken: JOIN, "warren cluster token",
    /// The token that a user or automation needs for remote API access.
    AccessToken: ACCESS, "warren token create",
}
