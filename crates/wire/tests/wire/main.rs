//! Integration tests of the wire formats.
//!
//! They form one test binary so that they are compiled and linked once.

mod decoders;
mod vectors;
