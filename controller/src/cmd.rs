//! The commands of `regent-controller`.

pub(crate) mod args;
pub(crate) mod check;
pub(crate) mod databases;
pub(crate) mod gateway;
mod https;
pub(crate) mod logs;
pub(crate) mod rest;
pub(crate) mod run;
pub(crate) mod signals;
pub(crate) mod token;
