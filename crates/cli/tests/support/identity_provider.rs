//! An identity provider whose key set is given to the brokers as a file.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey};
use serde_json::json;

use super::members::Members;

/// Makes it the tenant's provider, with the further flags of `provider set`, and saves a token of the subject `ann`.
pub(crate) fn set_up(members: &Members, tenant: &str, flags: &str) {
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let public = json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key_raw()) });
    fs::write(members.clients.file("jwks"), json!({ "keys": [public] }).to_string()).unwrap();
    members.run(&format!("provider set {tenant} test --issuer test --audience lockgate --jwks-file jwks {flags}"));
    let claims = json!({ "iss": "test", "aud": "lockgate", "sub": "ann", "exp": u32::MAX });
    let signed = [json!({ "alg": "EdDSA" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap());
    fs::write(members.clients.file("subject-token"), format!("{signed}.{signature}")).unwrap();
}

/// Exchanges the saved token through node 1.
pub(crate) fn exchange(members: &Members, tenant: &str) -> String {
    let url = format!("http://{}", members.broker(1).admin);
    members.run(&format!("token exchange {tenant} --subject-token-file subject-token --url {url}")).trim().to_owned()
}
