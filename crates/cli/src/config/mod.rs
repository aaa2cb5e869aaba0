//! `lockgate config`: the server's configuration, without starting it.

mod check;
mod docs;
mod show;

use clap::{Args, Subcommand};
use lockgate_command::{Failure, Global};
use lockgate_server::{Config, Sources};

use crate::server::SettingArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check that a broker would start with this configuration, its files and its data directory
    Check(SettingArgs),
    /// Print every setting with its value and source
    Show(FileArgs),
    /// Print the documentation of all settings, in Markdown
    Docs,
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// Configuration file; defaults to ./lockgate.toml if it exists
    #[arg(long, value_name = "F")]
    config: Option<String>,
}

impl FileArgs {
    fn load(&self) -> Result<Config, Failure> {
        let sources = Sources::gather(self.config.as_deref(), Vec::new());
        Config::load(&sources.map_err(|error| Failure::Config(vec![error]))?).map_err(Failure::Config)
    }
}

pub(crate) fn run(command: ConfigCommand, global: &Global) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check(settings) => check::run(settings, global),
        ConfigCommand::Show(file) => show::run(&file, global),
        ConfigCommand::Docs => docs::run(),
    }
}
