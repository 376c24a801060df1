//! Fields, variants and signatures in `share`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { Ledger<u8>;
    push(&mut This, IpAddr, usize, u8) -> Ticket;
    remove(&mut This, Ticket) -> Option<u8>;
    pop_lightest(&mut This) -> Option<u8>;
    pop_heaviest(&mut This) -> Option<u8>;
    total(&This) -> usize;
    weight_of(&This, IpAddr) -> usize;
    heaviest_weight(&This) -> usize;
}
api! { LimitedListener;
    new(tokio::net::TcpListener, Arc<Limiter>) -> This;
}
api! { Limiter;
    new(share::Limits) -> Arc<This>;
    take(&Arc<This>, IpAddr) -> Option<Permit>;
    take_for(&Arc<This>, IpAddr, usize, fn() -> Revocation) -> Option<Permit>;
    displace(&Arc<This>, IpAddr) -> Permit;
    total(&This) -> usize;
}
api! { share::Limits; struct {all: usize, each: usize} }
api! { Permit; struct {revocation: Revocation; ..}
    client(&This) -> IpAddr;
}
api! { Revocation;
    wait(&This) -> _;
}
api! { Ticket; struct {client: IpAddr; ..} }
