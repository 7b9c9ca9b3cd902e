//! Amazon SQS's API in a run: [`call`] reads requests and answers, and [`tap`] records them. Pure.

mod call;
pub(crate) mod partial;
pub(crate) mod tap;

pub(crate) use self::call::Call;
