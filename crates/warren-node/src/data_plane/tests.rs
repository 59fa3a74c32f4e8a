//! The settings of the data plane.

use super::*;
use warren_core::objects::node::Role;

#[test]
fn containers_of_a_joined_node_are_known_by_the_pool_of_its_cluster() {
    let config = NodeConfig::example();
    let member = Member {
        node: NodeId(2),
        role: Role::Worker,
        cluster: "0000000000000007".to_owned(),
        pool: "10.50.0.0/16".parse().unwrap(),
        managers: Vec::new(),
        election: warren_raft::TIMERS.election_min,
        had_log: false,
        token: String::new(),
    };
    assert_eq!(pool(&config, Some(&member)), member.pool);
    assert_eq!(pool(&config, None), config.pool);
}

#[test]
fn a_data_plane_is_adopted_only_if_its_settings_are_still_the_same() {
    let program = |config: &NodeConfig| {
        let publish_addresses = config.publish_addresses.iter().copied().collect();
        let (node, pool, workers) = (NodeId(1), config.pool, NonZeroUsize::MIN);
        let (ingress, sockets_max) = (config.ingress, 1);
        let sockets =
            SocketSettings { node, publish_addresses, ingress, pool, workers, sockets_max };
        settings(config, &sockets).unwrap().program
    };
    let dns_upstreams = Upstreams::These(Vec::new());
    let config = NodeConfig { dns_upstreams, ..NodeConfig::example() };
    assert_eq!(program(&config), program(&config.clone()));
    let publish_addresses = vec![[127, 0, 0, 2].into()];
    let sockets_only = NodeConfig { publish_addresses, ..config.clone() };
    assert_eq!(program(&config), program(&sockets_only), "this process opens the sockets");
    let no_entrance = NodeConfig { ingress: false, ..config.clone() };
    assert_ne!(program(&config), program(&no_entrance), "it must forget its certificates");
    let more = NodeConfig { log: "debug".to_owned(), ..config.clone() };
    assert_ne!(program(&config), program(&more));
    assert!(program(&more).len() < 1024);
}
