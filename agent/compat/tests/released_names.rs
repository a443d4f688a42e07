//! A renamed method can be implemented and called under either name.
#![cfg(not(clippy))]

#[regent_compat::released_names]
trait Counter {
    #[released_as(more)]
    fn add(&self, amount: u8) -> u8;
}

struct Released;
struct Current;

impl Counter for Released {
    fn more(&self, amount: u8) -> u8 {
        1 + amount
    }
}

impl Counter for Current {
    fn add(&self, amount: u8) -> u8 {
        2 + amount
    }
}

#[test]
fn old_and_new_method_names_forward_to_each_other() {
    assert_eq!((Released.add(10), Current.more(10)), (11, 12));
}
