//! Weighted items, grouped by client and ordered by age. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

/// The items that clients hold, such as queued requests, cache entries or connections.
#[derive(Debug)]
pub struct Ledger<T> {
    accounts: HashMap<IpAddr, Account<T>>,
    /// The clients, ordered by [`Account::rank`].
    ranking: BTreeSet<(Rank, IpAddr)>,
    total: usize,
    next_serial: u64,
}

/// A client's total weight and the serial number of its oldest item.
type Rank = (usize, u64);

#[derive(Debug)]
struct Account<T> {
    weight: usize,
    /// The items with their weights, by serial number.
    items: BTreeMap<u64, (usize, T)>,
}

impl<T> Account<T> {
    fn rank(&self) -> Option<Rank> {
        Some((self.weight, *self.items.first_key_value()?.0))
    }
}

/// Identifies an item in a [`Ledger`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The client that holds it.
    pub client: IpAddr,
    serial: u64,
}

impl<T> Default for Ledger<T> {
    fn default() -> Self {
        Self { accounts: HashMap::new(), ranking: BTreeSet::new(), total: 0, next_serial: 0 }
    }
}

impl<T> Ledger<T> {
    /// Adds the newest item of `client`.
    pub fn push(&mut self, client: IpAddr, weight: usize, item: T) -> Ticket {
        let serial = self.next_serial;
        self.next_serial += 1;
        self.total += weight;
        self.edit(client, |account| {
            account.weight += weight;
            account.items.insert(serial, (weight, item));
        });
        Ticket { client, serial }
    }

    /// Removes an item, unless it is already gone.
    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let (weight, item) = self.edit(ticket.client, |account| {
            account.items.remove(&ticket.serial).inspect(|(weight, _)| account.weight -= weight)
        })?;
        self.total -= weight;
        Some(item)
    }

    /// Removes the oldest item of the lightest client: the next one to serve.
    pub fn pop_lightest(&mut self) -> Option<T> {
        let ((_, serial), client) = *self.ranking.first()?;
        self.remove(Ticket { client, serial })
    }

    /// Removes the oldest item of the heaviest client: the next one to evict.
    pub fn pop_heaviest(&mut self) -> Option<T> {
        let lowest = ((self.heaviest_weight(), 0), IpAddr::from([0; 4]));
        let ((_, serial), client) = *self.ranking.range(lowest..).next()?;
        self.remove(Ticket { client, serial })
    }

    /// Returns the weight of all items.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns how much of the resource `client` holds.
    pub fn weight_of(&self, client: IpAddr) -> usize {
        self.accounts.get(&client).map_or(0, |account| account.weight)
    }

    /// Returns the most that any client holds.
    pub fn heaviest_weight(&self) -> usize {
        self.ranking.last().map_or(0, |((weight, _), _)| *weight)
    }

    fn edit<R>(&mut self, client: IpAddr, change: impl FnOnce(&mut Account<T>) -> R) -> R {
        let empty = || Account { weight: 0, items: BTreeMap::new() };
        let account = self.accounts.entry(client).or_insert_with(empty);
        if let Some(rank) = account.rank() {
            self.ranking.remove(&(rank, client));
        }
        let result = change(account);
        match account.rank() {
            Some(rank) => drop(self.ranking.insert((rank, client))),
            None => drop(self.accounts.remove(&client)),
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serves_the_lightest_client_and_evicts_the_heaviest() {
        let mut ledger = Ledger::default();
        let client = |n: u8| IpAddr::from([10, 244, 1, n]);
        let items = [(1, 5, "a1"), (3, 2, "c1"), (1, 5, "a2"), (2, 2, "b1"), (1, 5, "a3")];
        let tickets = items.map(|(n, weight, item)| ledger.push(client(n), weight, item));
        assert_eq!((ledger.total(), ledger.heaviest_weight()), (19, 15));
        assert_eq!(ledger.pop_heaviest(), Some("a1"));
        assert_eq!(ledger.remove(tickets[0]), None);
        assert_eq!(ledger.remove(tickets[4]), Some("a3"));
        assert_eq!(ledger.weight_of(client(1)), 5);
        let served: Vec<_> = std::iter::from_fn(|| ledger.pop_lightest()).collect();
        assert_eq!(served, ["c1", "b1", "a2"], "age decides between equal clients");
        assert!(ledger.total() == 0 && ledger.accounts.is_empty() && ledger.ranking.is_empty());
    }
}
