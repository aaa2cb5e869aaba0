//! The keyspace notifications of commands whose operations, taken singly, would have other names.

use lockgate_wire::key_events::KeyEvent;

/// Replaces the events from `start` on, which the operations of this command have caused.
pub(super) fn restate(command: &'static str, events: &mut Vec<KeyEvent>, start: usize) {
    let own = &events[start..];
    let restated = match command {
        "append" => written(own, b'$', command),
        "setbit" | "bitfield" => written(own, b'$', "setbit"),
        "bitop" => written(own, b'$', "set"),
        "pfadd" | "pfmerge" => written(own, b'$', "pfadd"),
        "sinterstore" | "sunionstore" | "sdiffstore" => written(own, b's', command),
        "zinterstore" | "zunionstore" | "zdiffstore" | "zrangestore" => written(own, b'z', command),
        "sort" => written(own, b'l', "sortstore"),
        "rename" | "renamenx" => transferred(own, "rename_from", "rename_to"),
        "move" => transferred(own, "move_from", "move_to"),
        "copy" => transferred(own, "", "copy_to"),
        _ => return,
    };
    events.truncate(start);
    events.extend(restated.into_iter().flatten());
}

/// For a command that writes one key, or deletes it if the result is empty.
fn written(own: &[KeyEvent], class: u8, name: &'static str) -> [Option<KeyEvent>; 3] {
    let last = own
        .last()
        .map(|last| if last.name == "del" { last.clone() } else { KeyEvent::new(class, name, last.key.clone()) });
    [own.first().filter(|first| first.name == "new").cloned(), last, None]
}

/// The destination has the last event.
fn transferred(own: &[KeyEvent], from: &'static str, to: &'static str) -> [Option<KeyEvent>; 3] {
    let destination = own.last().map(|last| &last.key);
    let source = own.iter().map(|event| &event.key).find(|key| Some(*key) != destination);
    [(b'n', "new", destination), (b'g', from, source), (b'g', to, destination)]
        .map(|(class, name, key)| Some(KeyEvent::new(class, name, key?.clone())))
}
