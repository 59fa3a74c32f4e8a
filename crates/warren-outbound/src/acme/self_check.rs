//! A self-check of HTTP-01 challenges. The ACME server makes the same request from outside, and rate-limits failed
//! validations.

use super::{Acme, Challenge};
use crate::https::exchange;
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::Empty;
use hyper::header::HOST;
use hyper::{Request, Response};
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_core::spec::HTTP_PORT;

/// Maximum number of addresses checked per hostname. Few names have more than one per entry point.
const ADDRESSES_MAX: usize = 16;
/// The response timeout for each address.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How much of a response is read. The correct one is shorter.
const RESPONSE_BYTES_MAX: usize = 1024;

/// A hostname's addresses, grouped by how they responded to a challenge.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SelfCheck {
    /// Those that returned the key authorization.
    pub right: Vec<IpAddr>,
    /// Those where some other server responded.
    pub wrong: Vec<IpAddr>,
    /// Those that didn't respond to this machine, or redirected it.
    pub silent: Vec<IpAddr>,
}

impl Acme {
    /// Requests a challenge from every address of a hostname.
    ///
    /// # Errors
    /// The hostname can't be resolved.
    pub async fn self_check(&self, host: &str, challenge: &Challenge) -> Result<SelfCheck, String> {
        let addresses = (self.options.lookup)(host.to_owned()).await?;
        let addresses = &addresses[..addresses.len().min(ADDRESSES_MAX)];
        let verdicts =
            join_all(addresses.iter().map(|address| check_address(*address, host, challenge)))
                .await;

        let mut results = SelfCheck::default();
        for (address, verdict) in addresses.iter().zip(verdicts) {
            let group = match verdict {
                Some(true) => &mut results.right,
                Some(false) => &mut results.wrong,
                None => &mut results.silent,
            };
            group.push(*address);
        }
        Ok(results)
    }
}

/// Whether the server at `address` responds correctly, or `None` if that's inconclusive.
async fn check_address(address: IpAddr, host: &str, challenge: &Challenge) -> Option<bool> {
    let request = Request::get(format!("/.well-known/acme-challenge/{}", challenge.token))
        .header(HOST, host)
        .body(Empty::<Bytes>::new())
        .ok()?;
    let round_trip = async {
        let stream = TcpStream::connect((address, HTTP_PORT)).await.ok()?;
        exchange(stream, request, RESPONSE_BYTES_MAX).await.ok()
    };
    let response = timeout(RESPONSE_TIMEOUT, round_trip).await.ok()??;
    satisfies_challenge(&response, challenge)
}

/// `None` for a redirect, which ACME servers follow and which may end at the correct response.
fn satisfies_challenge(response: &Response<Vec<u8>>, challenge: &Challenge) -> Option<bool> {
    if response.status().is_redirection() {
        return None;
    }
    let expected = challenge.key_authorization.as_bytes();
    Some(response.status().is_success() && response.body().trim_ascii() == expected)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::StatusCode;

    #[test]
    fn only_a_success_with_the_exact_key_authorization_passes() {
        let challenge =
            Challenge { token: "t".to_owned(), key_authorization: "t.thumbprint".to_owned() };
        let right = |status: StatusCode, body: &str| {
            let response = Response::builder().status(status).body(body.as_bytes().to_vec());
            satisfies_challenge(&response.unwrap(), &challenge)
        };
        assert_eq!(right(StatusCode::OK, "t.thumbprint\n"), Some(true));
        assert_eq!(right(StatusCode::OK, "<html>t.thumbprint</html>"), Some(false));
        assert_eq!(right(StatusCode::NOT_FOUND, "t.thumbprint"), Some(false));
        assert_eq!(right(StatusCode::MOVED_PERMANENTLY, ""), None);
    }
}
