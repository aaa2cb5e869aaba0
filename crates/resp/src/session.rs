//! A connection's command loop, its login, and the commands about the connection itself.

use bytes::Bytes;
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::name::{DEFAULT_PART, check_tenant_name};
use lockgate_wire::op::ALWAYS_FORWARD;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::proto::{self, CacheWriter};
use lockgate_wire::{Error, ErrorKind};

use crate::commands::{
    self, COMMANDS, Call, Command, Handler, SYNTAX_ERROR, SessionCommand, integer, is, quoted, wrong_arity,
};
use crate::io::{Input, Io, Shared};
use crate::keyspace::{self, Topic};
use crate::reply::{Failure, Replies};
use crate::wave::{Progress, Wave};
use crate::{End, Environment};

/// The Redis version whose behavior the supported commands have. Clients choose features by it.
const REDIS_VERSION: &str = "7.0.0";
const MAX_NAME_BYTES: usize = 1024;
const NO_TRANSACTIONS: &str =
    "transactions are not supported; send a plain pipeline instead (in redis-py: pipeline(transaction=False))";

type Outcome = Result<(), Failure>;

pub(crate) struct Session {
    io: Shared,
    environment: Environment,
    hello: proto::HelloOk,
    name: Bytes,
    namespace: String,
    /// The cache's full name. Known once the engine has accepted the session's principal.
    topic_name: Option<String>,
    topic: Option<Topic>,
    writer: CacheWriter,
    /// MULTI was rejected, and so is everything up to EXEC or DISCARD.
    is_in_transaction: bool,
}

impl Session {
    pub(crate) fn new(io: Shared, environment: Environment) -> Self {
        Self {
            io,
            writer: CacheWriter { id: environment.writer_id, ..CacheWriter::default() },
            environment,
            hello: proto::HelloOk::default(),
            name: Bytes::new(),
            namespace: DEFAULT_PART.into(),
            topic_name: None,
            topic: None,
            is_in_transaction: false,
        }
    }

    pub(crate) async fn run(mut self) -> End {
        let hello = proto::Hello {
            client_id: "redis".into(),
            client_name: "resp".into(),
            max_frame_bytes: HARD_MAX_FRAME_BYTES,
            features: ALWAYS_FORWARD,
            ..Default::default()
        };
        match self.io.call(hello).await {
            Ok(response) => self.hello = response,
            Err(error) => return End::Failed(error.message),
        }
        let mut lookahead = None;
        loop {
            let words = match self.io.until(|io| lookahead.take().or_else(|| io.next_input())).await {
                Input::Command(words) => words,
                Input::End => break,
                Input::Violation(why) => {
                    self.io.reply(|replies| replies.error(&format!("Protocol error: {why}").into()));
                    return End::Failed(format!("RESP: {why}"));
                }
            };
            match self.execute(&words, &mut lookahead).await {
                Ok(()) if is(&words[0], "quit") => break,
                Ok(()) => {}
                Err(failure) => self.io.reply(|replies| replies.error(&failure)),
            }
        }
        self.io.until(|io| (io.unsent_bytes == 0 && io.replies.bytes.is_empty()).then_some(End::Graceful)).await
    }

    async fn execute(&mut self, words: &[Bytes], lookahead: &mut Option<Input>) -> Outcome {
        use SessionCommand::{Auth, Discard, Exec, Hello, Quit};
        let command = commands::find(words)?;
        if self.is_in_transaction && !matches!(command.handler, Handler::Session(Exec | Discard | Quit)) {
            return Err(format!("not executed, because it follows MULTI; send DISCARD: {NO_TRANSACTIONS}").into());
        }
        if self.topic_name.is_none() && !matches!(command.handler, Handler::Session(Auth | Hello | Quit)) {
            self.identify().await?;
        }
        match command.handler {
            Handler::Session(command) => self.session_command(command, &words[1..]).await,
            Handler::Keys(_) => {
                let mut wave = Wave::default();
                *lookahead = self.io.with(|io| fill(&mut wave, io, (command, words)));
                if !self.run_wave(wave).await {
                    *lookahead = Some(Input::End);
                }
                Ok(())
            }
        }
    }

    /// Returns whether every command has its reply.
    async fn run_wave(&mut self, mut wave: Wave) -> bool {
        loop {
            let topic = match self.topic {
                Some(topic) => Ok(topic),
                None => self.find_topic().await,
            };
            let topic_id = topic.as_ref().map_or(0, |topic| topic.id);
            wave.route(topic);
            match self.io.until(|io| wave.advance(io, topic_id, &mut self.writer)).await {
                Progress::NeedsTopic => self.topic = None,
                Progress::Abandoned => return false,
                Progress::Done => {
                    self.topic_name.take_if(|_| wave.is_unauthenticated);
                    return true;
                }
            }
        }
    }

    async fn find_topic(&mut self) -> Result<Topic, Failure> {
        let topic = keyspace::find(&self.io, self.topic_name.as_deref().unwrap_or_default()).await;
        self.topic = topic.as_ref().ok().copied();
        Ok(topic?)
    }

    /// Learns the principal's tenant. Fails while the session has to authenticate.
    async fn identify(&mut self) -> Result<(), Error> {
        (self.topic_name, self.topic) = (None, None);
        let identity: proto::WhoAmIOk = self.io.call(proto::WhoAmI {}).await?;
        let tenant = if identity.tenant.is_empty() { DEFAULT_PART } else { &identity.tenant };
        self.topic_name = Some(format!("{tenant}/{}/{}", self.namespace, self.environment.topic));
        Ok(())
    }

    async fn session_command(&mut self, command: SessionCommand, arguments: &[Bytes]) -> Outcome {
        let io = self.io.clone();
        match (command, arguments) {
            (SessionCommand::Ping, []) => io.reply(|replies| replies.status("PONG")),
            (SessionCommand::Ping | SessionCommand::Echo, [text]) => io.reply(|replies| replies.bulk(text)),
            (SessionCommand::Ping | SessionCommand::Echo, _) => return Err(wrong_arity("ping")),
            (SessionCommand::Scan, _) => keyspace::scan(&io, self.find_topic().await?, arguments).await?,
            (SessionCommand::DbSize, _) => keyspace::dbsize(&io, self.find_topic().await?).await?,
            (SessionCommand::Hello, _) => self.hello(arguments).await?,
            (SessionCommand::Client, _) => self.client(arguments)?,
            (SessionCommand::Info, _) => io.reply(|replies| replies.bulk(self.info())),
            (SessionCommand::Command, _) => io.with(|io| describe_commands(&mut io.replies, arguments))?,
            (SessionCommand::Multi, _) => {
                self.is_in_transaction = true;
                return Err(NO_TRANSACTIONS.into());
            }
            (SessionCommand::Exec, _) if std::mem::take(&mut self.is_in_transaction) => {
                return Err(Failure(format!("EXECABORT nothing was executed: {NO_TRANSACTIONS}")));
            }
            (SessionCommand::Exec, _) => return Err("EXEC without MULTI".into()),
            (SessionCommand::Discard, _) if !std::mem::take(&mut self.is_in_transaction) => {
                return Err("DISCARD without MULTI".into());
            }
            (SessionCommand::Select, [index]) if integer(index)? != 0 => {
                return Err("DB index is out of range: there is only database 0; use namespaces instead".into());
            }
            (SessionCommand::Auth, [secret] | [_, secret]) => {
                self.authenticate(if arguments.len() == 2 { &arguments[0] } else { b"default" }, secret).await?;
                io.reply(|replies| replies.status("OK"));
            }
            (SessionCommand::Auth, _) => return Err(SYNTAX_ERROR.into()),
            (SessionCommand::Discard | SessionCommand::Select | SessionCommand::Quit, _) => {
                io.reply(|replies| replies.status("OK"));
            }
        }
        Ok(())
    }

    /// A user name may end in `:NAMESPACE`. The user `default`, which clients send if they have only a password, may
    /// have an API key or a token instead.
    async fn authenticate(&mut self, user: &[u8], secret: &[u8]) -> Outcome {
        let wrong = |why: &str| Failure(format!("WRONGPASS {why}"));
        let [Ok(user), Ok(secret)] = [user, secret].map(std::str::from_utf8) else {
            return Err(wrong("the user name or the password is not UTF-8"));
        };
        let (user, namespace) = user.split_once(':').unwrap_or((user, DEFAULT_PART));
        check_tenant_name(namespace).map_err(|error| wrong(&error.message))?;
        let is_key =
            matches!(user, "" | "default" | "$key") && (secret.starts_with("lg_") || secret.starts_with("eyJ"));
        let credential = Some(match is_key {
            true => Credential::ApiKey(secret.into()),
            false => Credential::Login(proto::Login { user: user.into(), password: secret.into() }),
        });
        match self.io.call(proto::Auth { credential }).await {
            Ok(proto::AuthOk {}) => self.namespace = namespace.into(),
            Err(error) if error.kind == ErrorKind::Unauthenticated => return Err(wrong(&error.message)),
            Err(error) => return Err(error.into()),
        }
        Ok(self.identify().await?)
    }

    async fn hello(&mut self, arguments: &[Bytes]) -> Outcome {
        let version = arguments.first().map(|word| integer(word)).transpose();
        let version = version.map_err(|_| "Protocol version is not an integer or out of range")?;
        if version.is_some_and(|version| version != 2 && version != 3) {
            return Err(Failure("NOPROTO unsupported protocol version".into()));
        }
        let (mut options, mut login, mut name) = (arguments.get(1..).unwrap_or_default(), None, None);
        loop {
            match options {
                [] => break,
                [word, user, secret, rest @ ..] if is(word, "auth") => (login, options) = (Some((user, secret)), rest),
                [word, text, rest @ ..] if is(word, "setname") => (name, options) = (Some(client_name(text)?), rest),
                [word, ..] => return Err(format!("Syntax error in HELLO option '{}'", quoted(word)).into()),
            }
        }
        match login {
            Some((user, secret)) => self.authenticate(user, secret).await?,
            None => self.identify().await?,
        }
        self.name = name.unwrap_or_else(|| self.name.clone());
        self.io.reply(|replies| {
            replies.is_resp3 = version.map_or(replies.is_resp3, |version| version == 3);
            replies.map(7);
            ["server", "redis", "version", REDIS_VERSION, "proto"].iter().for_each(|text| replies.bulk(text));
            replies.integer(if replies.is_resp3 { 3 } else { 2 });
            replies.bulk("id");
            replies.integer(self.hello.session_id.cast_signed());
            ["mode", "standalone", "role", "master", "modules"].iter().for_each(|text| replies.bulk(text));
            replies.array(0);
        });
        Ok(())
    }

    fn client(&mut self, arguments: &[Bytes]) -> Outcome {
        let mut io = self.io.0.borrow_mut();
        match arguments {
            [word] if is(word, "id") => io.replies.integer(self.hello.session_id.cast_signed()),
            [word] if is(word, "getname") && self.name.is_empty() => io.replies.null(),
            [word] if is(word, "getname") => io.replies.bulk(&self.name),
            [word, name] if is(word, "setname") => {
                self.name = client_name(name)?;
                io.replies.status("OK");
            }
            [word, _, _] if is(word, "setinfo") => io.replies.status("OK"),
            [word, ..]
                if let Some(name) = ["id", "getname", "setname", "setinfo"].iter().find(|name| is(word, name)) =>
            {
                return Err(wrong_arity(&format!("client|{name}")));
            }
            _ => return Err(unknown_subcommand(arguments, "CLIENT ID, GETNAME, SETNAME name and SETINFO name value")),
        }
        Ok(())
    }

    /// What clients check before they consider a server ready.
    fn info(&self) -> String {
        let proto::HelloOk { server_version, node_id, .. } = &self.hello;
        format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nlockgate_version:{server_version}\r\n\
             lockgate_node_id:{node_id}\r\n\r\n# Persistence\r\nloading:0\r\n\r\n# Replication\r\nrole:master\r\n\r\n\
             # Cluster\r\ncluster_enabled:0\r\n"
        )
    }
}

/// Adds a command on keys, and those that have arrived behind it. Returns the first input that is something else.
fn fill(wave: &mut Wave, io: &mut Io, (command, words): (&Command, &[Bytes])) -> Option<Input> {
    let wall_ms = io.now.wall.0;
    let add = |wave: &mut Wave, command: &Command, words: &[Bytes]| {
        let Handler::Keys(translate) = command.handler else { return false };
        let reply = translate(&mut Call::new(command, words, wall_ms, &mut wave.ops));
        wave.push(reply);
        true
    };
    add(wave, command, words);
    while wave.has_room() {
        match io.next_input()? {
            Input::Command(words) if commands::find(&words).is_ok_and(|command| add(wave, command, &words)) => {}
            other => return Some(other),
        }
    }
    None
}

fn client_name(name: &[u8]) -> Result<Bytes, Failure> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("a client name of {} bytes exceeds the limit of {MAX_NAME_BYTES}", name.len()).into());
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err("Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(Bytes::copy_from_slice(name))
}

fn unknown_subcommand(arguments: &[Bytes], supported: &str) -> Failure {
    format!("unknown subcommand '{}'; supported: {supported}", quoted(&arguments[0])).into()
}

fn describe_commands(replies: &mut Replies, arguments: &[Bytes]) -> Outcome {
    match arguments {
        [word] if is(word, "count") => replies.integer(COMMANDS.len() as i64),
        [word] if is(word, "list") => {
            replies.array(COMMANDS.len());
            COMMANDS.iter().for_each(|command| replies.bulk(command.name));
        }
        [word, ..] if is(word, "docs") => replies.map(0),
        [word, names @ ..] if is(word, "info") && !names.is_empty() => {
            replies.array(names.len());
            for name in names {
                match COMMANDS.iter().find(|command| is(name, command.name)) {
                    Some(command) => describe(replies, command),
                    None => replies.null(),
                }
            }
        }
        [word, ..] if !is(word, "info") => {
            return Err(unknown_subcommand(arguments, "COMMAND COUNT, LIST, INFO and DOCS"));
        }
        _ => {
            replies.array(COMMANDS.len());
            COMMANDS.iter().for_each(|command| describe(replies, command));
        }
    }
    Ok(())
}

/// The name, arity, flags and key positions, then empty lists of categories, tips, key specifications and subcommands.
fn describe(replies: &mut Replies, command: &Command) {
    replies.array(10);
    replies.bulk(command.name);
    replies.integer(command.arity.into());
    replies.array(1);
    replies.status(command.flag);
    let keys = match (command.handler, command.name) {
        (Handler::Session(_), _) => [0, 0, 0],
        (_, "mget" | "del" | "unlink" | "exists") => [1, -1, 1],
        (_, "mset") => [1, -1, 2],
        _ => [1, 1, 1],
    };
    keys.into_iter().for_each(|number| replies.integer(number));
    (0..4).for_each(|_| replies.array(0));
}
