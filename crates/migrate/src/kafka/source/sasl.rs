//! Logs in with SASL PLAIN (RFC 4616) or SCRAM (RFC 5802).

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use lockgate_catalog::access::ScramMechanism;
use lockgate_kafka::scram;
use ring::rand;

use super::connection::Connection;
use crate::fault::{Fault, Result};
use crate::kafka::Mechanism;

/// The user and the password.
type Login = (String, Vec<u8>);

/// `Ok(Err(…))` has the mechanisms that the broker offers instead.
pub(super) async fn log_in(
    connection: &mut Connection,
    mechanism: Mechanism,
    login: &Login,
) -> Result<std::result::Result<(), String>> {
    let scram_mechanism = match mechanism {
        Mechanism::Plain => None,
        Mechanism::ScramSha256 => Some(ScramMechanism::Sha256),
        Mechanism::ScramSha512 => Some(ScramMechanism::Sha512),
    };
    let name = scram_mechanism.map_or("PLAIN", ScramMechanism::name);
    let offer = connection.exchange(&SaslHandshakeRequest::default().with_mechanism(name.into()), 1).await?;
    if offer.error_code != 0 {
        return Ok(Err(Vec::from_iter(offer.mechanisms.iter().map(|name| name.as_str())).join(", ")));
    }
    match scram_mechanism {
        None => drop(step(connection, [b"\0", login.0.as_bytes(), b"\0", &login.1].concat()).await?),
        Some(mechanism) => log_in_with_scram(connection, mechanism, login).await?,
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

async fn log_in_with_scram(connection: &mut Connection, mechanism: ScramMechanism, login: &Login) -> Result<()> {
    let (user, password) = login;
    let unproven =
        || Fault::lasting("the source's SCRAM response is invalid", "check that the address is your Kafka's");
    let random = rand::generate::<[u8; 24]>(&rand::SystemRandom::new());
    let random = random.map_err(|_| Fault::transient("no random numbers are available"))?.expose();
    let (client, first) = scram::Client::start(mechanism, user, scram::nonce(&random));
    let challenge = step(connection, first.into()).await?;
    let (signature, proof) = client.prove(password, &challenge).ok_or_else(unproven)?;
    let last = step(connection, proof.into()).await?;
    if signature.is_in(&last) { Ok(()) } else { Err(unproven()) }
}
