//! The layers between a connection's plain bytes and its socket: TLS, and compression inside it.
//!
//! A [`Stack`] is pure: it converts the socket's bytes to plain ones, and back. [`wrap`] puts a stack around a
//! [`Conn`](bruit_env::Conn). The result is a connection like any other, so code for connections without layers
//! need not know of them. [`TlsAcceptor`] begins handshakes with the certificates last read from the operator's
//! files.
//!
//! **Invariant:** a stack holds at most about 400 KiB, whatever comes from the socket. It takes more only when the
//! reader has taken all there was, and gives no more at a time than the reader has room for.

mod acceptor;
pub mod certificates;
mod config;
mod offload;
mod shell;
mod stack;
mod verifier;

pub use self::{
    acceptor::{TlsAcceptor, follow_certificate},
    config::{ClientAuth, TlsConfig, TlsRequired, TlsVersion},
    offload::offload,
    shell::{Handshake, Layered, wrap},
    stack::Stack,
    verifier::Verifier,
};
