//! A node's WireGuard private key.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use std::fmt;
use warren_core::objects::node::WireGuardKey;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

/// A private key. It's never displayed, and is zeroized on drop.
pub struct WireGuardSecret(Zeroizing<[u8; 32]>);

impl WireGuardSecret {
    /// Creates a key from random bytes.
    #[must_use]
    pub fn from_random(mut bytes: Zeroizing<[u8; 32]>) -> Self {
        // Clamp the scalar (RFC 7748). A device clamps keys in the same way, and returns the
        // clamped one.
        bytes[0] &= 248;
        bytes[31] = (bytes[31] & 127) | 64;
        Self(bytes)
    }

    /// Parses a key from [`Self::to_text`] or `wg genkey`. `None` if the text is not a key.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // The decoder's estimate requires one byte more than a key has.
        let mut bytes = Zeroizing::new([0; 33]);
        let length = BASE64_STANDARD.decode_slice(text.trim(), &mut *bytes).ok()?;
        let mut key = Zeroizing::new([0; 32]);
        key.copy_from_slice(bytes.get(..length).filter(|bytes| bytes.len() == 32)?);
        Some(Self::from_random(key))
    }

    /// The key as text, for a file that only its owner can read.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64_STANDARD.encode(*self.0))
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> WireGuardKey {
        WireGuardKey(PublicKey::from(&StaticSecret::from(*self.0)).to_bytes())
    }

    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for WireGuardSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WireGuardSecret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7748, section 6.1: Alice's keys.
    const SECRET: &str = "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=";
    const PUBLIC: &str = "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=";

    #[test]
    fn public_key_matches_rfc_7748() {
        let secret = WireGuardSecret::parse(SECRET).unwrap();
        assert_eq!(BASE64_STANDARD.encode(secret.public().0), PUBLIC);
        let again = WireGuardSecret::parse(&secret.to_text()).unwrap();
        assert_eq!(again.public(), secret.public());
    }

    #[test]
    fn invalid_keys_are_rejected_and_debug_is_redacted() {
        let all =
            [0_u8, 31, 32, 33, 64].map(|length| BASE64_STANDARD.encode(vec![7; length.into()]));
        let keys: Vec<bool> =
            all.iter().map(|text| WireGuardSecret::parse(text).is_some()).collect();
        assert_eq!(keys, [false, false, true, false, false]);
        assert!(WireGuardSecret::parse("no key at all").is_none());
        assert_eq!(format!("{:?}", WireGuardSecret::parse(SECRET)), "Some(WireGuardSecret(…))");
    }
}
