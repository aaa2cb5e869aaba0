//! The way to a broker: the runtime that the client library runs in, and the client that the global options describe.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockgate_client::{Client, ClientConfig, Credentials};
use tokio::runtime::{Builder, Runtime};

use crate::args::Global;
use crate::failure::Failure;

/// When nobody answers, a command ends within two seconds; half a second of that is for everything else.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Runs a command to its end and to that of its connection, so that what it sent last arrives.
pub(crate) fn run(global: &Global, command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let result = command.await;
        if let Some(client) = global.client.get() {
            client.end().await;
        }
        result
    });
    // A broker's name may still be looked up. Nothing can end that, and nobody waits for it any more.
    runtime.shutdown_background();
    result
}

/// One worker beside the main thread: the connection lives on while a command waits for its output to be read.
pub(crate) fn runtime() -> Result<Runtime, Failure> {
    let built = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    built.map_err(Failure::io("cannot start the async runtime"))
}

/// A client of the brokers that the command line names.
pub(crate) async fn connect(global: &Global) -> Result<Client, Failure> {
    let client = Client::connect(client_config(global)?).await?;
    Ok(global.client.get_or_init(|| client).clone())
}

/// The client's configuration that the command line asks for.
pub(crate) fn client_config(global: &Global) -> Result<ClientConfig, Failure> {
    Ok(ClientConfig {
        seeds: global.server.clone(),
        client_id: format!("lockgate-cli-{}", std::process::id()),
        credentials: credentials(global)?,
        connect_timeout: CONNECT_TIMEOUT,
        tls: global.tls.config(),
        ..ClientConfig::default()
    })
}

/// Who the command line, or the environment, says we are. What is blank is not there.
fn credentials(global: &Global) -> Result<Option<Credentials>, Failure> {
    let present = |text: &String| !text.trim().is_empty();
    let file = |given: &Option<OsString>| given.clone().filter(|name| !name.is_empty()).map(PathBuf::from);
    let key = match (global.api_key.clone().filter(present), &file(&global.api_key_file)) {
        (None, Some(file)) => secret_of(file)?,
        (key, _) => key.map(|key| key.trim().to_owned()),
    };
    match (key, global.user.clone().filter(present)) {
        (None, None) => Ok(None),
        (Some(key), None) => Ok(Some(Credentials::ApiKey(key))),
        (None, Some(user)) => {
            let file = file(&global.password_file)
                .ok_or_else(|| Failure::Usage(format!("--user {user} requires --password-file")))?;
            let password = secret_of(&file)?;
            let password =
                password.ok_or_else(|| Failure::Usage(format!("{} contains no password", file.display())))?;
            Ok(Some(Credentials::Password { user, password }))
        }
        (Some(_), Some(user)) => Err(Failure::Usage(format!(
            "both an API key and the user {user} are set, by options or by LOCKGATE_API_KEY, LOCKGATE_API_KEY_FILE \
             and LOCKGATE_USER; use only one"
        ))),
    }
}

/// What a file holds, without the line's end and blanks around it.
pub(crate) fn secret_of(file: &Path) -> Result<Option<String>, Failure> {
    let text = fs::read_to_string(file).map_err(Failure::io(format!("reading {}", file.display())))?;
    Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Instant;

    use clap::Parser;
    use tokio::sync::oneshot;

    use super::*;
    use crate::command_line::Cli;

    #[test]
    fn a_command_ends_while_a_name_is_still_looked_up() {
        let global = Cli::parse_from(["lockgate", "topic", "list"]).global;
        let (answer, name_server) = mpsc::channel::<()>();
        let began = Instant::now();
        let command = async move {
            let (begun, is_asked) = oneshot::channel();
            // The library's look-ups are on such threads.
            drop(tokio::task::spawn_blocking(move || {
                let _ = begun.send(());
                let _ = name_server.recv_timeout(Duration::from_secs(20));
            }));
            is_asked.await.unwrap();
            Ok(())
        };
        run(&global, command).unwrap();
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        drop(answer);
    }
}
