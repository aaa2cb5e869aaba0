//! Integration tests of the catalog.
//!
//! They form one test binary so that they are compiled and linked once.

mod access;
mod cluster;
mod model;
