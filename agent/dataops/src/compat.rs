//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

pub(crate) mod migrate_adopt {
    pub use crate::migrate::adopt::overridden_settings as overruled;
}
