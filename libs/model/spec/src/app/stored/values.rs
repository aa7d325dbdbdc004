//! The encodings of field values: one module for each, with `put`, and with `take`, which reads from the
//! front of the remaining bytes. Tags are not handled here.

use std::collections::BTreeMap;

use postcard::Error;
use serde::Serialize;

use crate::app::model::*;

/// As `postcard` writes it: for types without serde attributes that skip or guess.
pub(crate) mod plain {
    pub(crate) use base::tagged::{put, take};
}

/// A decimal number. Definitions come from JSON and are shown as JSON, so NaN or infinity means damage.
pub(crate) mod finite {
    pub(crate) use super::plain::put;
    use super::*;

    pub(crate) fn take(rest: &mut &[u8]) -> Result<f64, Error> {
        let number: f64 = plain::take(rest)?;
        number.is_finite().then_some(number).ok_or(Error::DeserializeBadEncoding)
    }
}

/// As JSON, as in documents.
pub(crate) mod json {
    use super::*;

    pub(crate) fn put(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), Error> {
        plain::put(&*serde_json::to_vec(value).map_err(|_| Error::SerdeSerCustom)?, out)
    }

    pub(crate) fn take<T: serde::de::DeserializeOwned>(rest: &mut &[u8]) -> Result<T, Error> {
        serde_json::from_slice(plain::take(rest)?).map_err(|_| Error::SerdeDeCustom)
    }
}

/// Environment variables: each name with its value and whether that names a secret.
pub(crate) mod env {
    use super::*;

    pub(crate) fn put(env: &BTreeMap<String, EnvValue>, out: &mut Vec<u8>) -> Result<(), Error> {
        let env = env.iter().map(|(name, given)| match given {
            EnvValue::Plain(text) => (name, (text, false)),
            EnvValue::Secret { secret } => (name, (secret, true)),
        });
        plain::put(&env.collect::<Vec<_>>(), out)
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Result<BTreeMap<String, EnvValue>, Error> {
        let env: Vec<(String, (String, bool))> = plain::take(rest)?;
        let value =
            |(text, secret)| if secret { EnvValue::Secret { secret: text } } else { EnvValue::Plain(text) };
        Ok(env.into_iter().map(|(name, given)| (name, value(given))).collect())
    }
}

/// Port definitions: labels, name, number, protocol.
pub(crate) mod ports {
    use super::*;

    type Parts = (BTreeMap<String, String>, Option<String>, u16, Protocol);

    pub(crate) fn put(ports: &Option<Vec<PortDefinition>>, out: &mut Vec<u8>) -> Result<(), Error> {
        // A list is its length, and then each item.
        plain::put(&ports.as_ref().map(Vec::len), out)?;
        let mut parts =
            ports.iter().flatten().map(|port| (&port.labels, &port.name, port.port, port.protocol));
        parts.try_for_each(|parts| plain::put(&parts, out))
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Result<Option<Vec<PortDefinition>>, Error> {
        let ports: Option<Vec<Parts>> = plain::take(rest)?;
        let port = |(labels, name, port, protocol)| PortDefinition { labels, name, port, protocol };
        Ok(ports.map(|ports| ports.into_iter().map(port).collect()))
    }
}

/// Networks: mode, name, labels.
pub(crate) mod networks {
    use super::*;

    type Parts = (NetworkMode, Option<String>, BTreeMap<String, String>);

    pub(crate) fn put(networks: &[Network], out: &mut Vec<u8>) -> Result<(), Error> {
        let parts = networks.iter().map(|network| (network.mode, &network.name, &network.labels));
        plain::put(&parts.collect::<Vec<_>>(), out)
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Result<Vec<Network>, Error> {
        let networks: Vec<Parts> = plain::take(rest)?;
        Ok(networks.into_iter().map(|(mode, name, labels)| Network { mode, name, labels }).collect())
    }
}

/// Marathon's part of the upgrade strategy: `maximumOverCapacity`, then `minimumHealthCapacity`.
pub(crate) mod upgrade {
    use super::*;

    pub(crate) fn put(upgrade: &UpgradeStrategy, out: &mut Vec<u8>) -> Result<(), Error> {
        plain::put(&(upgrade.maximum_over_capacity, upgrade.minimum_health_capacity), out)
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Result<UpgradeStrategy, Error> {
        Ok(UpgradeStrategy::new(finite::take(rest)?, finite::take(rest)?))
    }
}

/// The unreachable strategy: the time until inactive, then until expunged, then `stopAfterSeconds` if there is one.
pub(crate) mod unreachable {
    use serde::Deserialize;

    use super::*;

    /// The first two are written as before there was a third: as nothing, or as both times.
    #[derive(Serialize, Deserialize)]
    enum StoredUnreachable {
        Disabled,
        Enabled(u64, u64),
        Stopped(u64, u64, u32),
    }

    pub(crate) fn put(strategy: &UnreachableStrategy, out: &mut Vec<u8>) -> Result<(), Error> {
        let stored = match *strategy {
            UnreachableStrategy::Disabled => StoredUnreachable::Disabled,
            UnreachableStrategy::Enabled {
                inactive_after_seconds: inactive,
                expunge_after_seconds: expunge,
                stop_after_seconds,
            } => match stop_after_seconds {
                None => StoredUnreachable::Enabled(inactive, expunge),
                Some(stop) => StoredUnreachable::Stopped(inactive, expunge, stop),
            },
        };
        plain::put(&stored, out)
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Result<UnreachableStrategy, Error> {
        let stored: StoredUnreachable = plain::take(rest)?;
        let (inactive_after_seconds, expunge_after_seconds, stop_after_seconds) = match stored {
            StoredUnreachable::Disabled => return Ok(UnreachableStrategy::Disabled),
            StoredUnreachable::Enabled(inactive, expunge) => (inactive, expunge, None),
            StoredUnreachable::Stopped(inactive, expunge, stop) => (inactive, expunge, Some(stop)),
        };
        Ok(UnreachableStrategy::Enabled { inactive_after_seconds, expunge_after_seconds, stop_after_seconds })
    }
}
