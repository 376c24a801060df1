//! Stateless challenge cookies, which a peer echoes to prove that its session is live.
//!
//! A cookie consists of a timestamp and an HMAC over that timestamp, the peer's session and the
//! peer's address. The HMAC key is generated at startup and never leaves the process, so cookies
//! cannot be forged and do not survive a restart.

use std::fmt;
use std::net::SocketAddr;

use aws_lc_rs::{constant_time, hmac};

use super::cipher::Salt;
use super::key::random;
use crate::error::Error;

/// Timestamp resolution in milliseconds; 32 bits last for 13 years.
const TICK_MS: u64 = 100;

/// Cookie lifetime in ticks, longer than any round trip.
const LIFE: u32 = 50;

/// Length of the truncated HMAC. 96 bits cannot be guessed within a cookie's lifetime.
const CODE_LEN: usize = 12;

/// Random per-process secrets, which must not be shared with another incarnation of the node.
#[derive(Clone)]
pub struct Secrets {
    /// The salt for session key derivation.
    pub(crate) salt: Salt,
    cookie: [u8; 32],
}

impl Secrets {
    /// Generates random secrets.
    ///
    /// # Errors
    ///
    /// Fails if the kernel's random number generator fails.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self::from_bytes(random()?, random()?))
    }

    /// Creates secrets from fixed bytes, for simulations. `salt` must never have been used before.
    pub fn from_bytes(salt: [u8; 16], cookie: [u8; 32]) -> Self {
        Self { salt: Salt(salt), cookie }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").field("salt", &self.salt).finish_non_exhaustive()
    }
}

/// A timestamp and its HMAC, to be echoed by the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cookie(pub(crate) [u8; Self::LEN]);

impl Cookie {
    pub(crate) const LEN: usize = 4 + CODE_LEN;
}

/// Issues and verifies cookies.
#[derive(Debug)]
pub(crate) struct CookieSigner {
    key: hmac::Key,
    /// Cookies issued before this tick are revoked.
    from: u32,
}

impl CookieSigner {
    pub(crate) fn new(secrets: &Secrets) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &secrets.cookie), from: 0 }
    }

    pub(crate) fn bake(&self, session: Salt, address: SocketAddr, now_ms: u64) -> Cookie {
        let made = tick(now_ms).to_be_bytes();
        let mut cookie = [0; Cookie::LEN];
        cookie[..4].copy_from_slice(&made);
        cookie[4..].copy_from_slice(&self.code(made, session, address));
        Cookie(cookie)
    }

    /// Verifies that this signer recently issued the cookie for this session and address. Returns
    /// the issue time in milliseconds, rounded down to a tick.
    pub(crate) fn check(
        &self,
        cookie: &Cookie,
        session: Salt,
        address: SocketAddr,
        now_ms: u64,
    ) -> Option<u64> {
        let [a, b, c, d, code @ ..] = cookie.0;
        let made = u32::from_be_bytes([a, b, c, d]);
        let age = tick(now_ms).checked_sub(made)?;
        let expected = self.code([a, b, c, d], session, address);
        let genuine = constant_time::verify_slices_are_equal(&code, &expected).is_ok();
        let good = genuine && age <= LIFE && made >= self.from;
        good.then(|| u64::from(made) * TICK_MS)
    }

    /// Revokes all cookies issued so far.
    pub(crate) fn revoke(&mut self, now_ms: u64) {
        self.from = tick(now_ms).saturating_add(1);
    }

    fn code(&self, made: [u8; 4], session: Salt, address: SocketAddr) -> [u8; CODE_LEN] {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&made);
        context.update(&session.0);
        match address {
            SocketAddr::V4(v4) => context.update(&v4.ip().octets()),
            SocketAddr::V6(v6) => context.update(&v6.ip().octets()),
        }
        context.update(&address.port().to_be_bytes());
        let mut code = [0; CODE_LEN];
        let tag = context.sign();
        for (to, from) in code.iter_mut().zip(tag.as_ref()) {
            *to = *from;
        }
        code
    }
}

fn tick(ms: u64) -> u32 {
    u32::try_from(ms / TICK_MS).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_bound_to_session_address_and_time() {
        let secrets = Secrets::generate().unwrap();
        let mut signer = CookieSigner::new(&secrets);
        let (session, address) = (Salt([1; 16]), "192.0.2.1:7946".parse().unwrap());
        let cookie = signer.bake(session, address, 1000);
        assert_eq!(signer.check(&cookie, session, address, 1000), Some(1000));
        assert_eq!(signer.check(&cookie, session, address, 6099), Some(1000));
        assert_eq!(signer.check(&cookie, session, address, 6100), None, "too old");
        assert_eq!(signer.check(&cookie, session, address, 999), None, "from the future");
        assert_eq!(signer.check(&cookie, Salt([2; 16]), address, 1000), None);
        for other in ["192.0.2.1:7947", "192.0.2.2:7946", "[2001:db8::1]:7946"] {
            assert_eq!(signer.check(&cookie, session, other.parse().unwrap(), 1000), None);
        }
        let mut later = cookie;
        later.0[3] += 1;
        assert_eq!(signer.check(&later, session, address, 1100), None, "changed");
        let restarted = CookieSigner::new(&Secrets::generate().unwrap());
        assert_eq!(restarted.check(&cookie, session, address, 1000), None);
        signer.revoke(1000);
        assert_eq!(signer.check(&cookie, session, address, 1000), None);
        let fresh = signer.bake(session, address, 1170);
        assert_eq!(signer.check(&fresh, session, address, 1250), Some(1100));
    }
}
