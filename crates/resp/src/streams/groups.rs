//! The commands that manage and inspect a stream's groups and their pending entries.

use bytes::Bytes;
use lockgate_wire::proto::{CacheOp, ElementAction, ElementOp, StreamOptions};
use lockgate_wire::streams::MAX_NAME_BYTES;

use super::{Form, bound, clamped, existing, id, ids, op};
use crate::commands::{Call, SYNTAX_ERROR, Translated, integer, is, quoted, unknown_subcommand};
use crate::reply::{Failure, Shape};

const GROUP_HELP: &[&str] = &[
    "XGROUP <subcommand> key group, with one of these:",
    "CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]",
    "SETID key group id|$ [ENTRIESREAD count]",
    "DESTROY key group",
    "CREATECONSUMER key group consumer",
    "DELCONSUMER key group consumer",
];
const INFO_HELP: &[&str] = &[
    "XINFO <subcommand> key, with one of these:",
    "STREAM key [FULL [COUNT count]]",
    "GROUPS key",
    "CONSUMERS key group",
];

pub(super) fn member(group: &Bytes, consumer: Option<&Bytes>) -> Result<StreamOptions, Failure> {
    let bytes = group.len().max(consumer.map_or(0, Bytes::len));
    if bytes > MAX_NAME_BYTES {
        let limit = format!("exceeds the limit of {MAX_NAME_BYTES}; use a shorter one");
        return Err(format!("a group or consumer name of {bytes} bytes {limit}").into());
    }
    Ok(StreamOptions { group: group.clone(), consumer: consumer.cloned(), ..StreamOptions::default() })
}

fn bad_subcommand(call: &Call<'_>) -> Failure {
    let (name, command) = (quoted(&call.arguments[0]), call.name.to_uppercase());
    format!("unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.").into()
}

pub(super) fn manage(call: &mut Call<'_>) -> Translated {
    let name = call.arguments[0].to_ascii_lowercase();
    let action = match (&name[..], call.arguments.len()) {
        (b"create", 4..) => return position(call, ElementAction::GroupCreate),
        (b"setid", 4..) => return position(call, ElementAction::GroupSetId),
        (b"destroy", 3) => ElementAction::GroupDestroy,
        (b"createconsumer", 4) => ElementAction::ConsumerCreate,
        (b"delconsumer", 4) => ElementAction::ConsumerDelete,
        (b"help", 1) => return Ok(Shape::Help(GROUP_HELP)),
        _ => return Err(unknown_subcommand(call.arguments, "see XGROUP HELP")),
    };
    let options = member(&call.arguments[2], call.arguments.get(3))?;
    call.one(existing(op(action), &call.arguments[1], options.pack()), Shape::Stream(Form::Number))
}

fn position(call: &mut Call<'_>, action: ElementAction) -> Translated {
    let (mut options, mut words, mut if_exists) = (member(&call.arguments[2], None)?, &call.arguments[4..], Some(true));
    while let Some(name) = words.split_off_first() {
        if is(name, "mkstream") && action == ElementAction::GroupCreate {
            if_exists = None;
            continue;
        }
        let value = words.split_off_first().filter(|_| is(name, "entriesread")).ok_or_else(|| bad_subcommand(call))?;
        let count @ -1.. = integer(value)? else { return Err("value for ENTRIESREAD must be positive or -1".into()) };
        options.count = count.try_into().ok();
    }
    options.id = match &call.arguments[3][..] {
        b"$" => None,
        word @ (b"-" | b"+") if action == ElementAction::GroupSetId => bound(word, false)?,
        word => Some(id(word)?),
    };
    call.one(CacheOp { if_exists, ..op(action).on(call.arguments[1].clone(), options.pack()) }, Shape::Stream(Form::Ok))
}

pub(super) fn ack(call: &mut Call<'_>) -> Translated {
    let arguments = member(&call.arguments[1], None)?.pack_with(&ids(&call.arguments[2..])?);
    call.one(existing(op(ElementAction::GroupAck), &call.arguments[0], arguments), Shape::Stream(Form::Number))
}

pub(super) fn pending(call: &mut Call<'_>) -> Translated {
    let (key, group) = (call.arguments[0].clone(), &call.arguments[1]);
    if call.arguments.len() > 8 {
        return Err(SYNTAX_ERROR.into());
    }
    let (min_idle_ms, words) = match &call.arguments[2..] {
        [] => {
            return call.one(
                op(ElementAction::GroupInfo).on(key, member(group, None)?.pack()),
                Shape::Stream(Form::PendingSummary),
            );
        }
        [name, value, rest @ ..] if is(name, "idle") && !rest.is_empty() => (clamped(value)?, rest),
        words => (0, words),
    };
    let [start, end, count, consumer @ ..] = words else { return Err(SYNTAX_ERROR.into()) };
    let list = ElementOp { limit: Some(clamped(count)?), ..op(ElementAction::GroupPending) };
    let options = StreamOptions {
        id: bound(start, false)?,
        end: bound(end, true)?,
        min_idle_ms,
        ..member(group, consumer.first())?
    };
    call.one(list.on(key, options.pack()), Shape::Stream(Form::Pending))
}

/// The group, the consumer and the idle time of a claim.
fn claimant(call: &Call<'_>) -> Result<StreamOptions, Failure> {
    let invalid = |_| format!("Invalid min-idle-time argument for {}", call.name.to_uppercase());
    let min_idle_ms = clamped(&call.arguments[3]).map_err(invalid)?;
    Ok(StreamOptions { min_idle_ms, ..member(&call.arguments[1], call.arguments.get(2))? })
}

pub(super) fn claim(call: &mut Call<'_>) -> Translated {
    let ids = Vec::from_iter(call.arguments[4..].iter().map_while(|word| Some(id(word).ok()?.to_bytes())));
    let (mut options, mut words) = (claimant(call)?, &call.arguments[4 + ids.len()..]);
    while let Some(word) = words.split_off_first() {
        let name = word.to_ascii_uppercase();
        let number = |value: &Bytes| match integer(value) {
            Ok(number) => Ok(u64::try_from(number).ok()),
            Err(_) => Err(format!("Invalid {} option argument for XCLAIM", quoted(&name))),
        };
        let is_flag = name == b"FORCE" || name == b"JUSTID";
        match (&name[..], if is_flag { None } else { words.split_off_first() }) {
            (b"FORCE", _) => options.force = true,
            (b"JUSTID", _) => options.ids_only = true,
            (b"IDLE", Some(value)) => (options.idle_ms, options.delivered_ms) = (number(value)?, None),
            (b"TIME", Some(value)) => (options.idle_ms, options.delivered_ms) = (None, number(value)?),
            (b"RETRYCOUNT", Some(value)) => options.deliveries = number(value)?,
            (b"LASTID", Some(value)) => options.id = Some(id(value)?),
            _ => return Err(format!("Unrecognized XCLAIM option '{}'", quoted(word)).into()),
        }
    }
    let claim = existing(op(ElementAction::GroupClaim), &call.arguments[0], options.pack_with(&ids));
    call.one(claim, Shape::Stream(Form::Claimed))
}

pub(super) fn auto_claim(call: &mut Call<'_>) -> Translated {
    /// Redis's bound.
    const MAX_COUNT: u64 = i64::MAX as u64 / 16;
    let (mut options, mut words, mut count) = (claimant(call)?, &call.arguments[5..], 100);
    options.id = bound(&call.arguments[4], false)?;
    while let Some(name) = words.split_off_first() {
        if is(name, "justid") {
            options.ids_only = true;
            continue;
        }
        let value = words.split_off_first().filter(|_| is(name, "count")).ok_or(SYNTAX_ERROR)?;
        count = clamped(value).ok().filter(|count| (1..=MAX_COUNT).contains(count)).ok_or("COUNT must be > 0")?;
    }
    let claim = ElementOp { limit: Some(count), ..op(ElementAction::GroupAutoClaim) };
    call.one(existing(claim, &call.arguments[0], options.pack()), Shape::Stream(Form::AutoClaimed))
}

pub(super) fn info(call: &mut Call<'_>) -> Translated {
    const DEFAULT_COUNT: u64 = 10;
    let (name, mut options) = (call.arguments[0].to_ascii_lowercase(), StreamOptions::default());
    let full =
        |count| ElementOp { with_values: true, limit: (count > 0).then_some(count), ..op(ElementAction::StreamInfo) };
    let (info, form) = match (&name[..], &call.arguments[1..]) {
        (b"stream", [_]) => (op(ElementAction::StreamInfo), Form::Info),
        (b"stream", [_, word]) if is(word, "full") => (full(DEFAULT_COUNT), Form::FullInfo),
        (b"stream", [_, word, option, count]) if is(word, "full") && is(option, "count") => {
            (full(integer(count)?.try_into().unwrap_or(DEFAULT_COUNT)), Form::FullInfo)
        }
        (b"stream", [_, ..]) => return Err(bad_subcommand(call)),
        (b"groups", [_]) => (op(ElementAction::GroupList), Form::Groups),
        (b"consumers", [_, group]) => {
            options = member(group, None)?;
            (op(ElementAction::GroupInfo), Form::Consumers)
        }
        (b"help", []) => return Ok(Shape::Help(INFO_HELP)),
        _ => return Err(unknown_subcommand(call.arguments, "see XINFO HELP")),
    };
    call.one(info.on(call.arguments[1].clone(), options.pack()), Shape::Stream(form))
}
