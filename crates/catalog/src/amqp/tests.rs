//! Declarations, deletions and routing.
