//! What was made on another node a moment ago: nobody is told by one that is behind that it is not there.

use bytes::Bytes;
use lockgate_engine::access::ApiKey;
use lockgate_engine::limits::WRONG_CREDENTIAL_MS;
use lockgate_engine_testkit::fixtures::{EVERYTHING, texts, with_key};
use lockgate_engine_testkit::{Cluster, Rig};
use lockgate_wire::op::Body;
use lockgate_wire::{ConnectionId, Error, ErrorKind, proto};

use crate::access::login;

/// A node of three that follows the catalog, and takes nothing in until its journal is released.
fn behind() -> (Rig, usize) {
    let mut rig = Rig::new(Cluster::new(3, 2), 1);
    rig.cluster.kill(2);
    rig.restart(2);
    rig.cluster.node(2).hold_journal = true;
    rig.cluster.create_topic(0, rig.connections[0], "new", 4);
    (rig, 2)
}

fn ask_for(rig: &mut Rig, node: usize, topic: &str) -> u64 {
    let body = proto::Topology { topics: vec![topic.into(), "orders".into()] };
    let connection = rig.connections[node];
    let id = rig.cluster.node(node).send(connection, &body, Bytes::new());
    rig.cluster.run();
    id
}

fn told(rig: &mut Rig, node: usize, id: u64) -> Option<proto::TopologyOk> {
    let connection = rig.connections[node];
    Some(rig.cluster.node(node).answer(connection, id)?.expect("something is known").message().unwrap())
}

#[test]
fn a_topic_that_another_node_just_made_is_there_for_who_asks_this_one() {
    let (mut rig, behind) = behind();
    let id = ask_for(&mut rig, behind, "new");
    assert!(told(&mut rig, behind, id).is_none(), "it asks for the newest first");
    let connection = rig.connections[behind];
    assert!(!rig.cluster.node(behind).may_read(connection), "what comes behind it is taken behind it");
    rig.cluster.node(behind).release();
    rig.cluster.run();
    assert!(rig.cluster.node(behind).may_read(connection));
    let told = told(&mut rig, behind, id).unwrap();
    assert_eq!(told.topics.iter().map(|topic| topic.partitions.len()).collect::<Vec<_>>(), [4, 1]);
    // So is a partition, by its number: nobody knows one that is not there.
    let connection = rig.connections[behind];
    let topic_id = rig.topic;
    let nothing = proto::ListOffsets { topic_id, partition: 9, ..Default::default() };
    let error = rig.cluster.ask::<_, proto::ListOffsetsOk>(behind, connection, &nothing, Bytes::new()).unwrap_err();
    assert_eq!(error.kind, ErrorKind::PartitionNotFound);
}

#[test]
fn nobody_is_told_for_good_that_a_topic_is_not_there_by_a_node_that_may_be_behind() {
    let (mut rig, behind) = behind();
    let id = ask_for(&mut rig, behind, "new");
    rig.cluster.advance(600);
    let told = told(&mut rig, behind, id).unwrap();
    let errors: Vec<_> =
        told.topics.iter().map(|topic| topic.error.clone().map(|it| Error::from_proto(it).kind)).collect();
    assert_eq!(errors, [Some(ErrorKind::Recovering), None], "what is there is told all the same");
    rig.cluster.node(behind).release();
    rig.cluster.advance(1_000);
    let connection = rig.connections[behind];
    let nothing = proto::DescribeTopic { name: "nothing".into() };
    let error = rig.cluster.ask::<_, proto::DescribeTopicOk>(behind, connection, &nothing, Bytes::new()).unwrap_err();
    assert_eq!(error.kind, ErrorKind::TopicNotFound);
}

fn list_topics(rig: &mut Rig, node: usize) -> u64 {
    let id = rig.cluster.node(node).send(rig.connections[node], &proto::ListTopics::default(), Bytes::new());
    rig.cluster.run();
    id
}

fn listed_topics(rig: &mut Rig, node: usize, id: u64) -> Option<usize> {
    let response = rig.cluster.node(node).answer(rig.connections[node], id)?;
    Some(response.unwrap().message::<proto::ListTopicsOk>().unwrap().topics.len())
}

#[test]
fn a_listing_has_what_another_node_has_confirmed() {
    let (mut rig, behind) = behind();
    let id = list_topics(&mut rig, behind);
    assert_eq!(listed_topics(&mut rig, behind, id), None);
    rig.cluster.node(behind).release();
    rig.cluster.run();
    assert_eq!(listed_topics(&mut rig, behind, id), Some(2));
}

#[test]
fn a_node_that_cannot_catch_up_lists_what_it_has() {
    let (mut rig, behind) = behind();
    let id = list_topics(&mut rig, behind);
    rig.cluster.advance(600);
    assert_eq!(listed_topics(&mut rig, behind, id), Some(1));
    let id = list_topics(&mut rig, behind);
    assert_eq!(listed_topics(&mut rig, behind, id), Some(1), "the next listing does not wait again");
}

fn is_marked<A: Body>(rig: &mut Rig, node: usize, request: &impl Body) -> bool {
    let connection = rig.connections[node];
    let id = rig.cluster.node(node).send(connection, request, Bytes::new());
    rig.cluster.advance(600);
    rig.cluster.node(node).answer(connection, id).unwrap().unwrap().message::<A>().unwrap().may_be_stale()
}

#[test]
fn reads_are_marked_as_stale_until_the_node_catches_up() {
    let (mut rig, behind) = behind();
    for expected in [true, false] {
        let marks = [
            is_marked::<proto::ListSettingsOk>(&mut rig, behind, &proto::ListSettings {}),
            is_marked::<proto::ListTopicsOk>(&mut rig, behind, &proto::ListTopics::default()),
            is_marked::<proto::DescribeTopicOk>(&mut rig, behind, &proto::DescribeTopic { name: "orders".into() }),
            is_marked::<proto::WhoAmIOk>(&mut rig, behind, &proto::WhoAmI {}),
        ];
        assert_eq!(marks, [expected; 4]);
        rig.cluster.node(behind).release();
        rig.cluster.advance(2_000);
    }
}

/// After a reconnect a client lists a subscription of a topic that the node knows, and one of a topic that it does not know yet.
fn list_subscriptions(rig: &mut Rig, behind: usize) -> u64 {
    let id = ask_for(rig, 0, "new");
    let new = told(rig, 0, id).expect("it was made there").topics[0].topic_id;
    let listed = [rig.topic, new].into_iter().zip(1..).map(|(topic_id, subscription_id)| proto::ListedSubscription {
        subscription_id,
        topic_id,
        credit_bytes: 1 << 20,
        ..Default::default()
    });
    let body = proto::Reconcile { policy: proto::ReconcilePolicy::Restore as i32, subscriptions: listed.collect() };
    let id = rig.cluster.node(behind).send(rig.connections[behind], &body, Bytes::new());
    rig.cluster.run();
    id
}

fn reconciled(rig: &mut Rig, node: usize, id: u64) -> Option<Vec<proto::ReconciledSubscription>> {
    let answer = rig.cluster.node(node).answer(rig.connections[node], id)?;
    let answer: proto::ReconcileOk = answer.expect("the list is taken").message().unwrap();
    Some(answer.subscriptions)
}

#[test]
fn who_lists_subscriptions_after_a_reconnect_reads_on_in_a_topic_that_another_node_just_made() {
    let (mut rig, behind) = behind();
    let id = list_subscriptions(&mut rig, behind);
    assert!(reconciled(&mut rig, behind, id).is_none(), "it asks for the newest first");
    rig.cluster.node(behind).release();
    rig.cluster.run();
    let answer = reconciled(&mut rig, behind, id).expect("it has the newest");
    let outcomes: Vec<_> = answer.iter().map(proto::ReconciledSubscription::outcome).collect();
    assert_eq!(outcomes, [proto::ReconcileOutcome::Recreated; 2], "{answer:?}");
}

#[test]
fn nobody_who_lists_subscriptions_is_told_for_good_that_a_topic_is_not_there_by_a_node_that_may_be_behind() {
    let (mut rig, behind) = behind();
    let id = list_subscriptions(&mut rig, behind);
    rig.cluster.advance(600);
    let answer = reconciled(&mut rig, behind, id).expect("nobody could say what is newest");
    assert_eq!(answer[0].outcome(), proto::ReconcileOutcome::Recreated, "what is there goes on all the same");
    let closed = &answer[1];
    let error = closed.error.clone().map(Error::from_proto).expect("it is told why");
    assert_eq!((error.kind, closed.reason()), (ErrorKind::Recovering, proto::CloseReason::Error), "{error}");
}

#[test]
fn a_leader_of_the_catalog_that_was_replaced_unawares_refuses_no_change_for_a_topic_that_it_does_not_know() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let old = rig.cluster.catalogs_leader(0, rig.connections[0]);
    let other = (old + 1) % 3;
    // It stands still until the others have another one.
    let mut still = rig.cluster.nodes[old].take().expect("it is up");
    while rig.cluster.catalogs_leader(other, rig.connections[other]) == old {
        rig.cluster.advance(20);
    }
    rig.cluster.create_topic(other, rig.connections[other], "new", 1);
    still.now = rig.cluster.now;
    rig.cluster.nodes[old] = Some(still);

    let connection = rig.connections[old];
    let set = [("retention_ms".to_owned(), "1s".to_owned())].into();
    let alter = proto::AlterTopic { name: "new".into(), set, ..Default::default() };
    let add = proto::AddPartitions { name: "new".into(), partitions: 2, ..Default::default() };
    let node = rig.cluster.node(old);
    let asked = [node.send(connection, &alter, Bytes::new()), node.send(connection, &add, Bytes::new())];
    node.run();
    for id in asked {
        let refusal = node.answer(connection, id).expect("it is told at once").unwrap_err();
        assert_eq!(refusal.kind, ErrorKind::LeaderUnknown, "{refusal}");
    }
}

/// Makes the user ann and a key by way of the first node, and gives the key.
pub(crate) fn make_credentials(rig: &mut Rig) -> String {
    let cluster = &mut rig.cluster;
    let connection = rig.connections[0];
    let ann = proto::CreateUser { name: "ann".into(), password: "correct horse".into(), grants: texts(EVERYTHING) };
    let _: proto::CreateUserOk = cluster.ask(0, connection, &ann, Bytes::new()).unwrap();
    // From now on everybody has to say who he is.
    let _: proto::AuthOk = cluster.ask(0, connection, &login("ann", "correct horse"), Bytes::new()).unwrap();
    let shop = proto::CreateApiKey { name: "shop".into(), grants: texts(EVERYTHING) };
    cluster.ask::<_, proto::CreateApiKeyOk>(0, connection, &shop, Bytes::new()).unwrap().api_key
}

#[test]
fn a_user_and_a_key_that_another_node_just_made_are_let_in() {
    let (mut rig, behind) = behind();
    let key = make_credentials(&mut rig);
    let other = rig.cluster.node(behind).connect(1);
    let mut asked = Vec::new();
    for (connection, auth) in [(rig.connections[behind], with_key(&key)), (other, login("ann", "correct horse"))] {
        let id = rig.cluster.node(behind).send(connection, &auth, Bytes::new());
        rig.cluster.run();
        assert!(rig.cluster.node(behind).answer(connection, id).is_none(), "it asks for the newest first");
        asked.push((connection, id));
    }
    rig.cluster.node(behind).release();
    rig.cluster.advance(100);
    for (connection, id) in asked {
        assert!(rig.cluster.node(behind).answer(connection, id).expect("long before a refusal").is_ok());
    }
}

#[test]
fn nobody_is_refused_for_good_by_a_node_that_may_not_know_him_yet() {
    let (mut rig, behind) = behind();
    let key = make_credentials(&mut rig);
    let connection = rig.connections[behind];
    let id = rig.cluster.node(behind).send(connection, &with_key(&key), Bytes::new());
    rig.cluster.advance(WRONG_CREDENTIAL_MS);
    let error = rig.cluster.node(behind).answer(connection, id).unwrap().unwrap_err();
    assert_eq!(error.kind, ErrorKind::Recovering);
    rig.cluster.node(behind).release();
    let _: proto::AuthOk = rig.cluster.ask(behind, connection, &with_key(&key), Bytes::new()).unwrap();
}

#[test]
fn a_key_that_was_withdrawn_lets_nobody_in_after_a_crash_either() {
    let mut rig = Rig::new(Cluster::new(3, 2), 1);
    let key = make_credentials(&mut rig);
    // Its stop writes the catalog down with the key, and its death does not write down that it is gone.
    rig.cluster.stop(2);
    rig.restart(2);
    let delete = proto::DeletePrincipal { kind: proto::PrincipalKind::ApiKey as i32, name: "shop".into() };
    let _: proto::DeletePrincipalOk = rig.cluster.ask(0, rig.connections[0], &delete, Bytes::new()).unwrap();
    rig.cluster.advance(1_000);
    rig.cluster.kill(2);
    [0, 1].into_iter().for_each(|other| rig.cluster.cut(2, other));
    rig.restart(2);
    let connection = rig.connections[2];
    let id = rig.cluster.node(2).send(connection, &with_key(&key), Bytes::new());
    rig.cluster.advance(WRONG_CREDENTIAL_MS);
    let error = rig.cluster.node(2).answer(connection, id).expect("it is time").unwrap_err();
    assert_eq!(error.kind, ErrorKind::Recovering);
}

#[test]
fn a_wrong_password_is_refused_at_the_same_time_whoever_it_is_said_to_be_of() {
    let (mut rig, behind) = behind();
    make_credentials(&mut rig);
    // One whom this node does not know yet, and one whom nobody knows.
    let asked = ["ann", "eve"].map(|user| {
        let node = rig.cluster.node(behind);
        let connection = node.connect(0);
        (connection, node.send_and_run(connection, &login(user, "wrong"), Bytes::new()))
    });
    let answers = |rig: &mut Rig| asked.map(|(connection, id)| rig.cluster.node(behind).answer(connection, id));
    rig.cluster.advance(100);
    rig.cluster.node(behind).release();
    rig.cluster.advance(WRONG_CREDENTIAL_MS - 101);
    assert!(answers(&mut rig).iter().all(Option::is_none));
    rig.cluster.advance(1);
    let [ann, eve] = answers(&mut rig).map(|answer| answer.expect("it is time").unwrap_err());
    assert_eq!((ann.kind, &ann), (ErrorKind::Unauthenticated, &eve));
}

#[test]
fn one_question_is_for_all_who_fail_to_sign_in_and_the_next_one_waits() {
    let (mut rig, behind) = behind();
    let node = rig.cluster.node(behind);
    node.release();
    let guessers: Vec<ConnectionId> = (0..20).map(|_| node.connect(1)).collect();
    // A question crosses to the first shard, and nothing else does.
    let before = node.metrics(1).mesh.frames;
    let guess = with_key(ApiKey::new("eve", [1; 32]).reveal());
    let mut asked = Vec::new();
    for at_once in guessers.chunks(10) {
        asked.extend(at_once.iter().map(|guesser| (*guesser, node.send(*guesser, &guess, Bytes::new()))));
        node.run();
        assert_eq!(node.metrics(1).mesh.frames - before, 1);
    }
    rig.cluster.advance(WRONG_CREDENTIAL_MS);
    for (guesser, id) in asked {
        let error = rig.cluster.node(behind).answer(guesser, id).unwrap().unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unauthenticated, "it was asked for those who came later too");
    }
}
