//! A group in which one broker still reads only the format of the last release.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tombolo_broker::stored::FORMAT;
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::peer_client::PeerClient;
use tombolo_wire::v1::publish_reply::Reply;
use tombolo_wire::v1::watch_event::Event;

use crate::harness::{config, entry_of, eventually, single};

fn platform_in(event: &Event) -> Option<v1::Platform> {
    match entry_of(event)? {
        Entry::Member(member) => Some(member.view?.platform()),
        _ => None,
    }
}

#[tokio::test]
async fn a_member_joins_and_publishes_during_an_upgrade_and_gets_its_platform_afterwards() {
    let group = single().await;
    let first = &group.node.config;
    let operator = &group.operator;
    let second = config(group.directory.path(), group.addresses, 2, false);
    operator.add_broker(first, &second).await;

    let reads_format = AtomicU32::new(FORMAT - 1);
    let second_broker = async {
        let mut peer = PeerClient::new(operator.channel_as(&second, first.peer));
        let mut ticker = tokio::time::interval(Duration::from_millis(50));
        loop {
            ticker.tick().await;
            let message = v1::RaftMessage {
                reads_format: reads_format.load(Ordering::Relaxed),
                ..Default::default()
            };
            peer.pre_vote(message).await.expect_err("it has no body");
        }
    };

    let upgrade = async {
        eventually(|| async {
            operator.token(first.api, "other").await;
            let listed = operator.at(first.api).list_tokens(v1::ListTokensRequest {}).await;
            listed
                .unwrap()
                .into_inner()
                .tokens
                .into_iter()
                .find(|token| token.creator.is_empty())
        })
        .await;

        let agent = operator.join(first.api, "west").await;
        let mut publisher = agent.publish(first.api, 0).await.unwrap();
        let reply = publisher.upsert(1, agent.export("shop/cart", 1)).await;
        assert!(matches!(reply, Ok(Reply::Accepted(_))), "{reply:?}");

        let mut watch = agent.watch(first.api, 0, 0).await.unwrap();
        assert_eq!(watch.until(platform_in).await, v1::Platform::Unspecified);

        reads_format.store(FORMAT, Ordering::Relaxed);
        watch
            .until(|event| platform_in(event).filter(|platform| *platform == v1::Platform::Machine))
            .await;
    };

    tokio::select! {
        () = upgrade => {}
        () = second_broker => {}
    }
    group.node.stop().await;
}
