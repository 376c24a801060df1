//! An invitation of release 0.1.2 to a link with the cluster `west`, and that cluster's record of it.

use clusterset::link::{Gateway, Invitation, Link, Side, Taken};
use serde_json::{Value, json};

use crate::frozen;
use crate::support::assert_covers_json;

/// The start of the year 2200, so that the invitation does not expire.
const CREATED_UNIX_S: u64 = 7_258_118_400;

fn side(name: &str, gateways: &[&str]) -> Side {
    let gateway = |node: &&str| Gateway { node: (*node).to_owned(), endpoint: None };
    Side {
        name: name.to_owned(),
        ranges: vec!["10.244.0.0/16".parse().unwrap()],
        gateways: gateways.iter().map(gateway).collect(),
        alias_pools: Vec::new(),
    }
}

pub(crate) fn text() -> String {
    frozen::json("invitation.json")["text"].as_str().unwrap().to_owned()
}

/// The inviter's record, which has its private key and the invitation's secret.
pub(crate) fn inviter() -> Value {
    frozen::json("invitation.json")["inviter"].take()
}

#[test]
fn it_is_understood_and_written_unchanged() {
    frozen::sample("invitation.json", || {
        let endpoints = vec![None, "192.168.77.2:4787".parse().ok()];
        let own = side("west", &["w1", "w2"]);
        let (inviter, invitation) = Link::invite(own, endpoints, CREATED_UNIX_S).unwrap();
        let text = invitation.to_string();
        json!({"text": text, "content": invitation, "inviter": inviter}).to_string() + "\n"
    });
    let invitation: Invitation = text().parse().unwrap();
    assert_covers_json("content", &frozen::json("invitation.json")["content"], &json!(invitation));
    assert_eq!(invitation.to_string(), text());

    // Both clusters have the same range, so the record has an alias for it.
    let accepted = Link::accept(side("east", &["n1"]), &invitation, &Taken::default(), 0);
    let mut accepted = json!(accepted.unwrap());
    crate::support::mask(&mut accepted, &["/private_key"]);
    frozen::assert_json("accepted-link.json", &accepted);
}
