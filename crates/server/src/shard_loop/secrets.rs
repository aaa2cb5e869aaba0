//! Cryptographic jobs, run on their own thread: random bytes, and deliberately slow password hashes.

use std::sync::LazyLock;

use argon2::{Algorithm, Argon2, Params, Version};
use lockgate_engine::access::{PasswordHash, ScramMechanism, ScramVerifier, Verifiers};
use lockgate_engine::{SecretJob, SecretResult};
use lockgate_kafka::scram;
use ring::digest;
use subtle::ConstantTimeEq;

use super::verified_passwords::VerifiedPasswords;
use crate::random::random;

/// The Argon2id parameters for new passwords: tens of milliseconds, and enough memory to make parallel guessing
/// expensive.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// Checked for unknown users, so that response times do not reveal whether a user exists.
static DUMMY_HASH: LazyLock<PasswordHash> = LazyLock::new(|| PasswordHash {
    memory_kib: MEMORY_KIB,
    passes: PASSES,
    salt: vec![0; SALT_BYTES],
    hash: vec![0; HASH_BYTES],
});

/// `None`: the system has no random bytes.
static VERIFIED: LazyLock<Option<VerifiedPasswords>> = LazyLock::new(|| random().ok().map(VerifiedPasswords::new));

/// The result of a job that needs no slow hash.
pub(super) fn recall(job: &SecretJob) -> Option<SecretResult> {
    let SecretJob::Check { password, hash: Some(hash) } = job else { return None };
    is_verified(password.reveal(), hash).then_some(SecretResult::Checked(true))
}

fn is_verified(password: &str, hash: &PasswordHash) -> bool {
    VERIFIED.as_ref().is_some_and(|verified| verified.contains(password, hash))
}

fn check(password: &str, hash: Option<&PasswordHash>) -> Result<bool, String> {
    if hash.is_some_and(|hash| is_verified(password, hash)) {
        return Ok(true);
    }
    // An imported hash is quick to compute, but a guess must take as long as any other.
    let mut computed = argon2id(password, hash.filter(|hash| !hash.is_imported()).unwrap_or(&DUMMY_HASH))?.to_vec();
    if let Some(PasswordHash { salt, hash, .. }) = hash.filter(|hash| hash.is_imported()) {
        let algorithm = if hash.len() == digest::SHA256_OUTPUT_LEN { &digest::SHA256 } else { &digest::SHA512 };
        computed = digest::digest(algorithm, &[salt, password.as_bytes()].concat()).as_ref().to_vec();
    }
    let matching = hash.filter(|hash| constant_time_eq(&computed, &hash.hash));
    VERIFIED.iter().zip(matching).for_each(|(verified, hash)| verified.insert(password, hash));
    Ok(matching.is_some())
}

/// Executes one job.
pub(super) fn execute(job: SecretJob) -> SecretResult {
    let done = match job {
        SecretJob::Draw => random_bytes().map(SecretResult::Drawn),
        SecretJob::Protect(password, iterations) => protect(password.reveal(), iterations).map(SecretResult::Protected),
        SecretJob::VerifyToken { token, access, cluster } => {
            Ok(SecretResult::Token(lockgate_http::token::verify(token.reveal(), &access, cluster)))
        }
        SecretJob::Check { password, hash } => check(password.reveal(), hash.as_ref()).map(SecretResult::Checked),
    };
    done.unwrap_or_else(SecretResult::Failed)
}

fn random_bytes<const N: usize>() -> Result<[u8; N], String> {
    random().map_err(|errno| format!("cannot get random bytes from the operating system (errno {errno})"))
}

fn protect(password: &str, iterations: u32) -> Result<Verifiers, String> {
    let salt = random_bytes::<SALT_BYTES>()?.to_vec();
    let mut hash = PasswordHash { memory_kib: MEMORY_KIB, passes: PASSES, salt, hash: Vec::new() };
    hash.hash = argon2id(password, &hash)?.to_vec();
    let scram = scram_verifier(ScramMechanism::Sha256, password, iterations)?;
    let scram_sha512 = Some(scram_verifier(ScramMechanism::Sha512, password, iterations)?);
    Ok(Verifiers { hash, scram, scram_sha512 })
}

/// Computes a verifier with a new salt.
fn scram_verifier(mechanism: ScramMechanism, password: &str, iterations: u32) -> Result<ScramVerifier, String> {
    let iterations = iterations.try_into().expect("the count is at least 4,096");
    Ok(scram::verifier(mechanism, password.as_bytes(), random_bytes::<SALT_BYTES>()?.to_vec(), iterations))
}

/// Hashes a password with the salt and parameters of `like`.
fn argon2id(password: &str, like: &PasswordHash) -> Result<[u8; HASH_BYTES], String> {
    let mut hash = [0; HASH_BYTES];
    let computed = Params::new(like.memory_kib, like.passes, 1, Some(HASH_BYTES)).and_then(|params| {
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params).hash_password_into(
            password.as_bytes(),
            &like.salt,
            &mut hash,
        )
    });
    computed.map(|()| hash).map_err(|error| format!("the password cannot be hashed: {error}"))
}

/// Compares in constant time.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    one.ct_eq(other).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_correct_password_verifies() {
        let kept = protect("correct horse", 4096).unwrap();
        assert_ne!(kept, protect("correct horse", 4096).unwrap(), "equal passwords have different hashes");
        let computed = |text| constant_time_eq(&argon2id(text, &kept.hash).unwrap(), &kept.hash.hash);
        assert!(computed("correct horse") && !computed("correct hors") && !computed(""));
        assert!(!constant_time_eq(&argon2id("x", &DUMMY_HASH).unwrap(), &DUMMY_HASH.hash));
    }

    #[test]
    fn remembers_a_correct_password_for_its_stored_hash() {
        let [old, new] = ["first secret", "second secret"].map(|password| protect(password, 4096).unwrap().hash);
        assert_eq!([check("first secret", Some(&old)), check("guess", Some(&old))], [Ok(true), Ok(false)]);
        assert!(is_verified("first secret", &old) && !is_verified("guess", &old));
        assert_eq!([check("first secret", Some(&new)), check("first secret", None)], [Ok(false), Ok(false)]);
    }

    #[test]
    fn an_imported_hash_verifies_only_its_password() {
        for algorithm in [&digest::SHA256, &digest::SHA512] {
            let hash = digest::digest(algorithm, b"saltsecret").as_ref().to_vec();
            let imported = PasswordHash { salt: b"salt".into(), hash, ..PasswordHash::default() };
            assert_eq!(["guess", "secret"].map(|password| check(password, Some(&imported))), [Ok(false), Ok(true)]);
        }
    }
}
