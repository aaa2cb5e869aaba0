//! The `lockgate` binary: the server and every tool, one subcommand each.
//!
//! A folder is a group of commands, a file one command. Commands decide; how their results look is in the `view.rs`
//! beside them. What all commands share is in `lockgate_command`; `bench` and `demo` have crates of their own.
//! Exit codes: 0 done, 1 refused or failed, 2 wrong usage, 3 outcome unknown.

mod access;
mod allocator;
mod amqp;
mod args;
mod backup;
mod cache;
mod cluster;
mod command_line;
mod completions;
mod config;
mod connection;
mod consume;
mod cursor;
mod encoding;
mod flags;
mod group;
mod migrate;
mod node;
mod partial;
mod position;
mod produce;
mod queue;
mod server;
mod settings;
mod storage;
mod time;
mod topic;
mod transaction;
mod version;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use lockgate_command::{Failure, Flags, Global, connect, escape, output, watchdog};

use crate::command_line::{Cli, Command};

fn main() -> ExitCode {
    lockgate_server::version::set(version::full());
    let Cli { global, command } = parse().unwrap_or_else(|error| escape::usage_error(error).exit());
    for warning in flags::warnings(&global.flags) {
        output::note(&global, warning);
    }
    match run(command, &global) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(&global),
    }
}

fn parse() -> Result<Cli, clap::Error> {
    let matches = Cli::command().try_get_matches()?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.global.flags = Flags::of(&matches);
    Ok(cli)
}

fn run(command: Command, global: &Global) -> Result<(), Failure> {
    let handles_signals = matches!(
        command,
        Command::Server(_) | Command::Demo(_) | Command::Bench(_) | Command::Produce(_) | Command::Consume(_)
    ) || matches!(&command, Command::Queue(command) if command.handles_signals())
        || matches!(&command, Command::Migrate(command) if command.handles_signals());
    if !handles_signals {
        watchdog::start_if_init()?;
    }
    match command {
        Command::Server(args) => server::run(args, global),
        Command::Cluster(command) => cluster::run(command, global),
        Command::Backup(command) => backup::run(command, global),
        Command::Config(command) => config::run(command, global),
        Command::Completions(args) => completions::run(&args, Cli::command()),
        Command::Demo(args) => lockgate_demo::run(&args, global),
        Command::Bench(command) => lockgate_bench::run(command, global),
        Command::Storage(command) => storage::run(command, global),
        Command::User(command) => connect::run(global, access::user(command, global)),
        Command::Key(command) => connect::run(global, access::key(command, global)),
        Command::Role(command) => connect::run(global, access::role::role(command, global)),
        Command::Tenant(command) => connect::run(global, access::tenant::tenant(command, global)),
        Command::Namespace(command) => connect::run(global, access::tenant::namespace(command, global)),
        Command::Certificate(command) => connect::run(global, access::certificate::certificate(command, global)),
        Command::Provider(command) => connect::run(global, access::provider::provider(command, global)),
        Command::Token(command) => connect::run(global, access::token::token(command, global)),
        Command::Whoami => connect::run(global, access::who_am_i(global)),
        Command::Topic(command) => connect::run(global, topic::run(command, global)),
        Command::Node(command) => connect::run(global, node::run(command, global)),
        Command::Settings(command) => connect::run(global, settings::run(command, global)),
        Command::Produce(args) => connect::run(global, produce::run(&args, global)),
        Command::Consume(args) => connect::run(global, consume::run(&args, global)),
        Command::Group(command) => connect::run(global, group::run(command, global)),
        Command::Connection(command) => connect::run(global, connection::run(command, global)),
        Command::Transaction(command) => connect::run(global, transaction::run(command, global)),
        Command::Amqp(command) => connect::run(global, amqp::run(command, global)),
        Command::Queue(command) => connect::run(global, queue::run(command, global)),
        Command::Cache(command) => connect::run(global, cache::run(command, global)),
        Command::Cursor(command) => connect::run(global, cursor::run(command, global)),
        Command::Migrate(command) => connect::run(global, migrate::run(&command, global)),
    }
}
