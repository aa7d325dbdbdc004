//! Index of the addresses at which apps have tasks, for questions about the name of an address. That needs only whether all tasks
//! there are of one app, so an address has three sums instead of an entry for each app.

use std::net::IpAddr;

use imbl::OrdMap;

/// For each address, the sums of the powers 0, 1 and 2 of its tasks' app digests.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AddressIndex(OrdMap<IpAddr, (u32, u64, u128)>);

impl AddressIndex {
    /// Adds a task of an app at each of its addresses.
    pub(super) fn put(&mut self, app: u32, addresses: &[IpAddr]) {
        for ip in addresses {
            let sums = self.0.entry(*ip).or_default();
            *sums = (sums.0 + 1, sums.1 + u64::from(app), sums.2 + u128::from(app).pow(2));
        }
    }

    /// Removes a task that was added.
    pub(super) fn remove(&mut self, app: u32, addresses: &[IpAddr]) {
        for ip in addresses {
            match self.0.get_mut(ip).filter(|sums| sums.0 > 1) {
                Some(sums) => *sums = (sums.0 - 1, sums.1 - u64::from(app), sums.2 - u128::from(app).pow(2)),
                None => drop(self.0.remove(ip)),
            }
        }
    }

    /// Returns the digest of the app at an address, unless there are several. Numbers are all equal exactly if their variance is 0.
    pub(super) fn only_app_at(&self, ip: IpAddr) -> Option<u32> {
        let (count, sum, squares) = *self.0.get(&ip)?;
        (u128::from(count) * squares == u128::from(sum).pow(2)).then(|| (sum / u64::from(count)) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leads_to_the_only_app_that_has_tasks_there() {
        let [one, two] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut index = AddressIndex::default();
        index.put(7, &[one, two]);
        index.put(7, &[one]);
        index.put(8, &[two]);
        assert_eq!((index.only_app_at(one), index.only_app_at(two)), (Some(7), None));
        index.remove(7, &[one, two]);
        assert_eq!((index.only_app_at(one), index.only_app_at(two)), (Some(7), Some(8)));
        index.remove(7, &[one]);
        index.remove(8, &[two]);
        assert_eq!(index, AddressIndex::default());
    }
}
