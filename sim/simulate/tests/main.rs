//! Uses the library as users do, in one program: each would link the whole node.

mod doubts;
mod library;
mod sqs;
