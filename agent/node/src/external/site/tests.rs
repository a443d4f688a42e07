use super::*;

#[test]
fn whoever_has_heard_nothing_for_long_may_have_missed_a_primary_there() {
    let site = Site { api: Vec::new(), token_file: PathBuf::new(), tls: None, seen: RwLock::default() };
    let hears = |second, led| {
        let mut seen = site.write();
        seen.led = led;
        seen.hear(Clocks::default().plus(Duration::from_secs(second)));
    };
    site.follows(site.now());
    for (second, led, joined) in [(0, true, true), (9, true, true), (18, false, true), (20, false, false), (21, true, false)] {
        hears(second, led);
        assert_eq!(site.is_joined(), joined, "{second} s");
    }
    site.follows(Now { source: Some("a2:3306".to_owned()), line: None });
    assert!(!site.is_joined(), "somebody else is to be received from by now");
    site.follows(site.now());
    assert!(site.is_joined());
}
