//! What a client sends and receives, for simulated clients and tests.

use bytes::{Bytes, BytesMut};

use super::{
    BasicPublish, ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk, DecodeError, FRAME_MAX, Frame,
    Method, PROTOCOL_HEADER, Properties, TableBuilder, put_content, put_method,
};

/// A method, with the message that follows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Received {
    /// Its channel.
    pub channel: u16,
    /// The method.
    pub method: Method,
    /// Empty if it has no message.
    pub properties: Properties,
    /// Likewise.
    pub body: Bytes,
}

/// The whole handshake as `guest`, and the opening of channel 1. The broker responds with four methods.
pub fn handshake(product: &str, heartbeat: u16) -> BytesMut {
    let capabilities =
        TableBuilder::default().flag("consumer_cancel_notify", true).flag("connection.blocked", true).build();
    let properties = TableBuilder::default().text("product", product).table("capabilities", &capabilities).build();
    let (mut out, response) = (BytesMut::from(&PROTOCOL_HEADER[..]), Bytes::from("\0guest\0guest"));
    put_method(
        &mut out,
        0,
        ConnectionStartOk { properties, mechanism: "PLAIN".into(), response, locale: "en_US".into() },
    );
    put_method(&mut out, 0, ConnectionTuneOk { channel_max: 0, frame_max: FRAME_MAX as u32, heartbeat });
    put_method(&mut out, 0, ConnectionOpen { virtual_host: "/".into(), ..ConnectionOpen::default() });
    put_method(&mut out, 1, ChannelOpen::default());
    out
}

/// Appends the frames of a publish.
pub fn put_publish(out: &mut BytesMut, channel: u16, method: BasicPublish, properties: &Properties, body: &[u8]) {
    put_method(out, channel, method);
    put_content(out, channel, FRAME_MAX, &properties.encode(), body);
}

/// Joins the frames of a broker, which never interleaves a message with other frames.
#[derive(Default)]
pub struct Receiver {
    /// A method whose message is incomplete, the part of its body so far, and the body's size.
    partial: Option<(Received, BytesMut, Option<u64>)>,
}

impl Receiver {
    /// Takes the next complete method from `input`. Heartbeats are skipped.
    ///
    /// # Errors
    /// A frame is malformed.
    ///
    /// # Panics
    /// If the frames are out of order.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<Received>, DecodeError> {
        while let Some((channel, frame)) = Frame::decode(input, usize::MAX)? {
            match (frame, &mut self.partial) {
                (Frame::Heartbeat, _) => {}
                (Frame::Method(method), None) => {
                    let is_whole =
                        !matches!(method, Method::BasicDeliver(_) | Method::BasicGetOk(_) | Method::BasicReturn(_));
                    let received = Received { channel, method, properties: Properties::default(), body: Bytes::new() };
                    self.partial = Some((received, BytesMut::new(), is_whole.then_some(0)));
                }
                (Frame::Header { body_bytes, properties }, Some((received, _, size @ None))) => {
                    received.properties = Properties::decode(properties)?;
                    *size = Some(body_bytes);
                }
                (Frame::Body(part), Some((_, body, Some(_)))) => body.extend_from_slice(&part),
                (frame, _) => panic!("unexpected frame on channel {channel}: {frame:?}"),
            }
            if let Some((received, body, _)) = self.partial.take_if(|(_, body, size)| *size == Some(body.len() as u64))
            {
                return Ok(Some(Received { body: body.freeze(), ..received }));
            }
        }
        Ok(None)
    }
}
