//! What a task may do on its agent, and the secrets that it gets.

use std::fmt;

use std::net::IpAddr;

use base::ids::GroupId;
use base::tagged::{self, Error, Record, UnknownFields};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::policy::Policy;

/// The rights of a task that is about to be launched. Agents keep them in memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskRights {
    /// The policy that applies to the task. The agent checks the definition again.
    pub policy: Policy,
    /// The secrets that the definition refers to; none if the cluster has none.
    pub secrets: Vec<TaskSecret>,
    /// The group whose user id the task of a run has, if it may not be root and names no user.
    pub user_group: Option<GroupId>,
    /// The Unix users that the tokens of others are bound to, if it may not be root and names a user.
    pub reserved_users: Vec<String>,
    /// The cluster's [logins](crate::task::registry) for the registries of its images.
    pub logins: Vec<TaskSecret>,
    /// Addresses on the cluster network that may still get the traffic of other tasks. Since version 13.
    pub closed_addresses: Vec<IpAddr>,
}

/// The fields that follow those of the policy, so their tags are higher than any that it can get.
struct AfterPolicy {
    user_group: Option<GroupId>,
    reserved_users: Vec<String>,
    logins: Vec<TaskSecret>,
    closed_addresses: Vec<IpAddr>,
}

base::tagged_fields!(AfterPolicy {
    128 user_group = None;
    129 reserved_users = Vec::<String>::new();
    130 logins = Vec::<TaskSecret>::new();
    131 closed_addresses = Vec::<IpAddr>::new();
});

/// The policy follows the secrets, since it may get fields that an older agent does not know.
impl Record for TaskRights {
    fn put_fields(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        tagged::put(&self.secrets, out)?;
        self.policy.put_fields(out)?;
        let Self { user_group, reserved_users, logins, closed_addresses, .. } = self;
        AfterPolicy {
            user_group: user_group.clone(),
            reserved_users: reserved_users.clone(),
            logins: logins.clone(),
            closed_addresses: closed_addresses.clone(),
        }
        .put_fields(out)
    }

    fn take_fields(rest: &mut &[u8]) -> Result<Self, Error> {
        let (secrets, policy) = (tagged::take(rest)?, Policy::take_fields(rest)?);
        let AfterPolicy { user_group, reserved_users, logins, closed_addresses } =
            AfterPolicy::take_fields(rest)?;
        Ok(Self { policy, secrets, user_group, reserved_users, logins, closed_addresses })
    }
}

impl Serialize for TaskRights {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = Vec::new();
        self.put_fields(&mut fields).map_err(ser::Error::custom)?;
        serializer.serialize_bytes(&fields)
    }
}

impl<'de> Deserialize<'de> for TaskRights {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = <&[u8]>::deserialize(deserializer)?;
        tagged::whole_record(fields, UnknownFields::Ignore).map_err(de::Error::custom)
    }
}

/// A secret and its value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSecret {
    /// Its name, which is the `source` in the definition.
    pub name: String,
    /// Its value, encrypted until the leader sends it; `None` if the task may not have it, or there is none.
    pub value: Option<Vec<u8>>,
}

/// The value is left out.
impl fmt::Debug for TaskSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskSecret({}, {})", self.name, if self.value.is_some() { "known" } else { "unknown" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_reads_rights_with_rules_that_it_does_not_know() {
        let secret = TaskSecret { name: "db".to_owned(), value: Some(b"hunter2".to_vec()) };
        assert!(!format!("{secret:?}").contains("104"), "{secret:?}");
        let rights = TaskRights {
            policy: Policy::strict(),
            secrets: vec![secret],
            user_group: Some(GroupId::root()),
            reserved_users: vec!["ann".into()],
            logins: vec![TaskSecret { name: "docker.io".to_owned(), value: Some(b"{}".to_vec()) }],
            closed_addresses: vec![[10, 1, 2, 3].into()],
        };
        let mut fields = Vec::new();
        rights.put_fields(&mut fields).unwrap();
        let written = postcard::to_allocvec(&rights).unwrap();
        assert_eq!(postcard::from_bytes(&written), Ok(rights.clone()));
        fields.extend([200, 1]);
        let newer = postcard::to_allocvec(&fields).unwrap();
        assert_eq!(postcard::from_bytes(&newer), Ok(rights));
    }
}
