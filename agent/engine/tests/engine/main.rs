//! Tests against real servers. Select one engine with the filter `mysql::`, `mariadb::` or `postgres::`.

#![allow(clippy::disallowed_methods)]

mod mariadb;
mod mysql;
mod postgres;
mod support;
