//! A self-check of HTTP-01 challenges. The ACME server makes the same request from outside, and
//! rate-limits failed validations.

use super::{Acme, Challenge};
use crate::https::exchange;
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::Empty;
use hyper::header::HOST;
use hyper::{Request, Response};
use rustls::pki_types::ServerName;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_core::spec::{HTTP_PORT, HTTPS_PORT};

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
    /// Those that redirected this machine, but not to the key authorization on their own HTTPS
    /// port.
    pub redirected: Vec<IpAddr>,
    /// Those that didn't respond to this machine.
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
        let checks = addresses.iter().map(|address| self.check_address(*address, host, challenge));
        let verdicts = join_all(checks).await;

        let mut results = SelfCheck::default();
        for (address, verdict) in addresses.iter().zip(verdicts) {
            let group = match verdict {
                Verdict::Right => &mut results.right,
                Verdict::Wrong => &mut results.wrong,
                Verdict::Redirected => &mut results.redirected,
                Verdict::Silent => &mut results.silent,
            };
            group.push(*address);
        }
        Ok(results)
    }

    async fn check_address(&self, address: IpAddr, host: &str, challenge: &Challenge) -> Verdict {
        let over_http = async {
            let stream = TcpStream::connect((address, HTTP_PORT)).await.ok()?;
            request_challenge(stream, host, challenge).await
        };
        let verdict = timeout(RESPONSE_TIMEOUT, over_http).await.ok().flatten();
        if verdict != Some(Verdict::Redirected) {
            return verdict.unwrap_or(Verdict::Silent);
        }

        // A CDN may redirect everything to HTTPS, and ACME servers follow that. So does a site's
        // old server, so the redirect alone proves nothing. Its location is ignored, which keeps
        // this from reaching any other server.
        let over_https = async {
            let stream = TcpStream::connect((address, HTTPS_PORT)).await.ok()?;
            let name = ServerName::try_from(host.to_owned()).ok()?;
            let stream = self.tls.connect(name, stream).await.ok()?;
            request_challenge(stream, host, challenge).await
        };
        match timeout(RESPONSE_TIMEOUT, over_https).await {
            Ok(Some(Verdict::Right)) => Verdict::Right,
            Ok(_) | Err(_) => Verdict::Redirected,
        }
    }
}

/// The group of [`SelfCheck`] that an address belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Right,
    Wrong,
    Redirected,
    Silent,
}

/// `None` if there's no response.
async fn request_challenge(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    challenge: &Challenge,
) -> Option<Verdict> {
    let request = Request::get(format!("/.well-known/acme-challenge/{}", challenge.token))
        .header(HOST, host)
        .body(Empty::<Bytes>::new())
        .ok()?;
    let response = exchange(stream, request, RESPONSE_BYTES_MAX).await.ok()?;
    Some(judge(&response, challenge))
}

fn judge(response: &Response<Vec<u8>>, challenge: &Challenge) -> Verdict {
    let expected = challenge.key_authorization.as_bytes();
    if response.status().is_redirection() {
        Verdict::Redirected
    } else if response.status().is_success() && response.body().trim_ascii() == expected {
        Verdict::Right
    } else {
        Verdict::Wrong
    }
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
            judge(&response.unwrap(), &challenge)
        };
        assert_eq!(right(StatusCode::OK, "t.thumbprint\n"), Verdict::Right);
        assert_eq!(right(StatusCode::OK, "<html>t.thumbprint</html>"), Verdict::Wrong);
        assert_eq!(right(StatusCode::NOT_FOUND, "t.thumbprint"), Verdict::Wrong);
        assert_eq!(right(StatusCode::MOVED_PERMANENTLY, ""), Verdict::Redirected);
    }
}
