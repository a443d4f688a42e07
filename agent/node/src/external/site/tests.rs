use super::*;

#[test]
fn source_site_tracking_is_interrupted_by_a_long_leader_absence_or_an_upstream_change() {
    let site = Site { api_addresses: Vec::new(), token_file: PathBuf::new(), tls: None, state: RwLock::default() };
    let reply_at = |second, from_leader| {
        let mut state = site.write();
        state.from_leader = from_leader;
        state.record_reply(Clocks::default().plus(Duration::from_secs(second)));
    };
    site.set_followed(site.upstream());
    for (second, from_leader, expected) in
        [(0, true, true), (9, true, true), (18, false, true), (20, false, false), (21, true, false)]
    {
        reply_at(second, from_leader);
        assert_eq!(site.is_continuous(), expected, "{second} s");
    }
    site.set_followed(SiteUpstream { source: Some("a2:3306".to_owned()), lineage: None });
    assert!(!site.is_continuous(), "a change of upstream breaks continuity");
    site.set_followed(site.upstream());
    assert!(site.is_continuous());
}
