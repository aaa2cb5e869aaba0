//! The objects of a store. Each is written once and never changed.
//!
//! | Key | Content |
//! |---|---|
//! | `points/<archive>-<number>-<time>-<a or m>` | A [`Root`], which is written after all that it refers to |
//! | `points/<archive>-<number>-<time>-<a or m>-ok` | Nothing of note; this confirmation makes the root's point complete |
//! | `<archive>/marker` | Nothing of note; it shows that a node has the right store and key |
//! | `<archive>/retained/<id>` | The points that a collection has [`Retained`] |
//! | `<archive>/<partition>/<generation>-<base>-<end>-<suffix>` | [`Frame`]s, or a [`Page`] of a [`Manifest`] |
//! | `<archive>/<partition>/state-<snapshot>-<number>` | A [`Piece`] of a partition's state |
//! | `<archive>/packs/<id>` | Small objects of those two kinds, as [`Member`]s |

mod frames;
mod keys;
mod manifest;
mod packs;
mod retained;
mod root;

pub use self::frames::{FRAME_HEADER_BYTES, Frame, frames_from, split_frames};
pub use self::keys::{
    ObjectName, POINTS, PointName, archive_directory, marker_key, point_id, required_marker, retained_directory,
    retained_key, state_key,
};
pub use self::manifest::{Extent, Lookup, Manifest, Page, Query};
pub use self::packs::{Location, Member, SEAL_BYTES, is_among, pack_key, parse_pack_key, stored_key};
pub use self::retained::Retained;
pub use self::root::{Part, Piece, Root, SavedGroup, SavedOffsets, SavedShare};
