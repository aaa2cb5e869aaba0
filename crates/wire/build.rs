//! Compiles the files in `proto/` without a `protoc` on the machine.

/// Messages that carry a secret: `src/secret.rs` prints them without it.
const SECRET: [&str; 7] = [
    "lockgate.Auth",
    "lockgate.Login",
    "lockgate.CreateUser",
    "lockgate.SetPassword",
    "lockgate.ProvisionPrincipal",
    "lockgate.CreateApiKeyOk",
    "lockgate.SignInSettings",
];

/// Enums and oneofs that may gain variants.
const OPEN_ENUMS: &[&str] = &[
    ".lockgate.AmqpListing",
    ".lockgate.AssignAction",
    ".lockgate.Assignor",
    ".lockgate.CacheFault",
    ".lockgate.ChannelKind",
    ".lockgate.ElementAction",
    ".lockgate.RangeKind",
    ".lockgate.ShareAction",
    ".lockgate.ShareStep",
    ".lockgate.StreamFault",
    ".lockgate.ValueType",
    ".lockgate.ConsumerOutcome",
    ".lockgate.Isolation",
    ".lockgate.TransactionState",
    ".lockgate.ChangeTransaction.step",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(
        [
            "proto/lockgate.proto",
            "proto/amqp.proto",
            "proto/mirror.proto",
            "proto/offsets_topic.proto",
            "proto/share.proto",
            "proto/streams.proto",
        ],
        ["proto"],
    )?;
    let mut config = prost_build::Config::new();
    // Inline, it would enlarge every request.
    config.boxed(".lockgate.IdentityProvider.sign_in");
    config.boxed(".lockgate.CacheOp.element_op");
    config.boxed(".lockgate.ChangeAmqp.set_policy");
    config.boxed(".lockgate.ChangeAmqp.delete_policy");
    config.boxed(".lockgate.WorkSubscription.details");
    config.boxed(".lockgate.Listen.tracking");
    config.message_attribute(".lockgate.StreamId", "#[derive(PartialOrd, Ord)]");
    config.message_attribute(".lockgate.StreamCursor", "#[derive(PartialOrd, Ord)]");
    // Released with these, which prost does not derive for a message with repeated messages.
    config.message_attribute(".lockgate.BlockResult", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.DescribeWorkOk", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.AwaitKeys", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.ClientDetails", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.ConnectionSummary", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.Principal", "#[derive(Eq, Hash)]");
    config.message_attribute(".lockgate.AddPartitions", "#[derive(Eq, Hash)]");
    for open in OPEN_ENUMS {
        config.enum_attribute(open, "#[non_exhaustive]");
    }
    config.bytes(["."]).btree_map(["."]).skip_debug(SECRET).compile_fds(descriptors)?;
    Ok(())
}
