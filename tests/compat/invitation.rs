//! An invitation of release 0.1.2 to a link with the cluster `west`, and that cluster's record of it.
//!
//! It is dated in the year 2200, so that it does not expire.

use clusterset::link::{Gateway, Invitation, Link, Side, Taken};
use serde_json::{Value, json};

use crate::support::{self, assert_covers_json};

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
    support::json("0.1.2/invitation.json")["text"].as_str().unwrap().to_owned()
}

/// The inviter's record, which has its private key and the invitation's secret.
pub(crate) fn inviter() -> Value {
    support::json("0.1.2/invitation.json")["inviter"].take()
}

#[test]
fn it_is_understood_and_written_unchanged() {
    let invitation: Invitation = text().parse().unwrap();
    assert_covers_json(
        "content",
        &support::json("0.1.2/invitation.json")["content"],
        &json!(invitation),
    );
    assert_eq!(invitation.to_string(), text());

    // Both clusters have the same range, so the record has an alias for it.
    let accepted = Link::accept(side("east", &["n1"]), &invitation, &Taken::default(), 0);
    let mut accepted = json!(accepted.unwrap());
    support::mask(&mut accepted, &["/private_key"]);
    support::assert_covers_file("0.1.2/accepted-link.json", &accepted);
}
