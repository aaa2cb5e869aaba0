//! Logs in with SASL PLAIN (RFC 4616) or SCRAM (RFC 5802).

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use ring::{digest, hmac, pbkdf2, rand};

use super::connection::Connection;
use crate::fault::{Fault, Result};
use crate::kafka::Mechanism;

const MAX_ITERATIONS: u32 = 10_000_000;

/// The user and the password.
type Login = (String, Vec<u8>);

/// `Ok(Err(…))` has the mechanisms that the broker offers instead.
pub(super) async fn log_in(
    connection: &mut Connection,
    mechanism: Mechanism,
    login: &Login,
) -> Result<std::result::Result<(), String>> {
    let (name, hash) = match mechanism {
        Mechanism::Plain => ("PLAIN", None),
        Mechanism::ScramSha256 => ("SCRAM-SHA-256", Some((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256))),
        Mechanism::ScramSha512 => ("SCRAM-SHA-512", Some((hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512))),
    };
    let offer = connection.exchange(&SaslHandshakeRequest::default().with_mechanism(name.into()), 1).await?;
    if offer.error_code != 0 {
        return Ok(Err(Vec::from_iter(offer.mechanisms.iter().map(|name| name.as_str())).join(", ")));
    }
    match hash {
        None => drop(step(connection, [b"\0", login.0.as_bytes(), b"\0", &login.1].concat()).await?),
        Some((algorithm, derivation)) => scram(connection, algorithm, derivation, login).await?,
    }
    Ok(Ok(()))
}

async fn step(connection: &mut Connection, message: Vec<u8>) -> Result<String> {
    let response = connection.exchange(&SaslAuthenticateRequest::default().with_auth_bytes(message.into()), 0).await?;
    if response.error_code != 0 {
        let remedy = "check the user, the password and --sasl-mechanism";
        return Err(Fault::lasting("authentication failed: the source rejected the login", remedy));
    }
    Ok(String::from_utf8_lossy(&response.auth_bytes).into())
}

async fn scram(
    connection: &mut Connection,
    algorithm: hmac::Algorithm,
    derivation: pbkdf2::Algorithm,
    (user, password): &Login,
) -> Result<()> {
    let unproven =
        || Fault::lasting("the source's SCRAM response is invalid", "check that the address is your Kafka's");
    let random = rand::generate::<[u8; 24]>(&rand::SystemRandom::new());
    let nonce =
        URL_SAFE_NO_PAD.encode(random.map_err(|_| Fault::transient("no random numbers are available"))?.expose());
    let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
    let challenge = step(connection, format!("n,,{first}").into()).await?;
    let nonce = attribute(&challenge, "r=").filter(|both| both.starts_with(&nonce)).ok_or_else(unproven)?;
    let salt = attribute(&challenge, "s=").and_then(|salt| STANDARD.decode(salt).ok()).ok_or_else(unproven)?;
    let iterations = attribute(&challenge, "i=").and_then(|count| count.parse::<NonZeroU32>().ok());
    let iterations = iterations.filter(|count| count.get() <= MAX_ITERATIONS).ok_or_else(unproven)?;

    let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations, &salt, password, &mut salted);
    let sign = |key: &[u8], message: &str| hmac::sign(&hmac::Key::new(algorithm, key), message.as_bytes());
    let (client_key, transcript) = (sign(&salted, "Client Key"), format!("{first},{challenge},c=biws,r={nonce}"));
    let signature = sign(digest::digest(algorithm.digest_algorithm(), client_key.as_ref()).as_ref(), &transcript);
    let proof = Vec::from_iter(client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, mask)| key ^ mask));
    let last = step(connection, format!("c=biws,r={nonce},p={}", STANDARD.encode(proof)).into()).await?;

    let verifier = attribute(&last, "v=").and_then(|text| STANDARD.decode(text).ok()).ok_or_else(unproven)?;
    let server_key = hmac::Key::new(algorithm, sign(&salted, "Server Key").as_ref());
    hmac::verify(&server_key, transcript.as_bytes(), &verifier).map_err(|_| unproven())
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Option<&'a str> {
    message.split(',').find_map(|pair| pair.strip_prefix(prefix))
}
