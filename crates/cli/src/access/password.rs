//! A new password: from a file, from standard input, or typed unseen.

use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::connect::secret_of;
use crate::failure::{FAILED, Failure};
use crate::interrupt::Interrupt;

/// More than any password has.
const INPUT_BYTES_MAX: u64 = 64 * 1024;

/// The password that a user is to have. Line ends and blanks around it do not count.
pub(super) fn read(user: &str, file: Option<&Path>) -> Result<String, Failure> {
    let password = match file {
        Some(file) => secret_of(file)?,
        None => Some(typed(user)?),
    };
    password.filter(|text| !text.is_empty()).ok_or_else(|| Failure::Usage("the password is empty".into()))
}

fn typed(user: &str) -> Result<String, Failure> {
    let input = io::stdin();
    let mut line = String::new();
    let read = if input.is_terminal() {
        let before = tcgetattr(&input).map_err(io::Error::from).map_err(Failure::io("querying the terminal"))?;
        show_again_when_interrupted(before.clone())?;
        eprint!("new password for {user}: ");
        unseen(&input, before, &mut line)
    } else {
        input.lock().take(INPUT_BYTES_MAX).read_line(&mut line).map(drop)
    };
    read.map_err(Failure::io("reading the password"))?;
    Ok(line.trim().to_owned())
}

fn unseen(input: &io::Stdin, before: Termios, line: &mut String) -> io::Result<()> {
    let mut unseen = before.clone();
    unseen.local_modes.remove(LocalModes::ECHO);
    tcsetattr(input, OptionalActions::Flush, &unseen)?;
    let read = input.lock().read_line(line);
    tcsetattr(input, OptionalActions::Flush, &before)?;
    eprintln!();
    read.map(drop)
}

/// A signal ends the command, and leaves a terminal that shows what is typed.
fn show_again_when_interrupted(before: Termios) -> Result<(), Failure> {
    let mut interrupt = Interrupt::listen()?;
    tokio::spawn(async move {
        interrupt.next().await;
        // The command ends, whatever the terminal says.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &before);
        eprintln!();
        std::process::exit(FAILED.into());
    });
    Ok(())
}
