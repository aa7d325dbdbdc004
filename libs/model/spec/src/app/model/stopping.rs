//! How long a task has to stop: from SIGTERM to SIGKILL, and at the end of a lease.
//!
//! A definition may name its grace period. Without one, a task that can write to a volume gets the time that a database needs to save
//! what it has in memory. The end of a lease is the exception: the task's successor waits for the whole grace period, since nobody can
//! tell when the task has stopped, so the default stays short there.

use super::{App, Volume, VolumeMode};

/// Default time between SIGTERM and SIGKILL (Mesos' agent default).
pub const KILL_GRACE_MILLIS: u64 = 3_000;
/// The same for a task that can write to a volume, as in Kubernetes.
pub const VOLUME_GRACE_MILLIS: u64 = 30_000;

/// Time that an agent and its runtime have to carry out SIGKILL at the end of a lease.
const LEASE_MARGIN_MILLIS: u64 = 4_000;
/// The clocks of an agent and a leader may differ by one part in this many.
const CLOCK_RATE_DIVISOR: u64 = 100;

impl App {
    /// Whether a task can write to a volume of any kind that the definition names.
    pub fn has_writable_volume(&self) -> bool {
        let is_writable = |volume: &Volume| match volume {
            Volume::Persistent { mode, .. } | Volume::External { mode, .. } | Volume::Host { mode, .. } => {
                *mode == VolumeMode::Rw
            }
            Volume::Secret { .. } => false,
        };
        self.shared_volumes.iter().any(|volume| !volume.read_only)
            || self.container.iter().flat_map(|container| &container.volumes).any(is_writable)
            || self
                .pod
                .as_ref()
                .is_some_and(|pod| pod.all_containers().any(|container| pod.lets_write(container)))
    }

    fn named_grace_millis(&self) -> Option<u64> {
        Some(u64::from(self.task_kill_grace_period_seconds?) * 1000)
    }

    /// Returns the time between SIGTERM and SIGKILL when a task of this app is killed.
    pub fn kill_grace_millis(&self) -> u64 {
        match self.named_grace_millis() {
            Some(millis) => millis,
            None if self.has_writable_volume() => VOLUME_GRACE_MILLIS,
            None => KILL_GRACE_MILLIS,
        }
    }

    /// Returns the time between SIGTERM and SIGKILL at the end of a lease.
    pub fn lease_grace_millis(&self) -> u64 {
        self.named_grace_millis().unwrap_or(KILL_GRACE_MILLIS)
    }

    /// Returns the time without a leader after which an agent begins to end a task by itself; `None` if it never does.
    pub fn stop_after_millis(&self) -> Option<u64> {
        let of_failover = self.failover.map(|failover| failover.lease_seconds);
        Some(u64::from(of_failover.or(self.unreachable_strategy.stop_after_seconds())?) * 1000)
    }

    /// Returns how long a task still has from SIGTERM to SIGKILL when its agent has had no leader for `silence_millis`; `None` if
    /// it runs on. The later it gets SIGTERM, the shorter the time: SIGKILL comes when the leader expects it.
    pub fn isolated_grace_millis(&self, silence_millis: u64) -> Option<u64> {
        let late_millis = silence_millis.checked_sub(self.stop_after_millis()?)?;
        Some(self.lease_grace_millis().saturating_sub(late_millis))
    }

    /// Returns the time after the last renewal of its lease at which such a task has surely ended.
    pub fn lease_over_millis(&self) -> Option<u64> {
        let lease = self.stop_after_millis()?;
        Some(lease + lease / CLOCK_RATE_DIVISOR + self.lease_grace_millis() + LEASE_MARGIN_MILLIS)
    }
}

impl super::Pod {
    /// Whether one of its containers can write to a volume that outlives the instance.
    pub(in crate::app) fn lets_write(&self, container: &super::PodContainer) -> bool {
        let lasts = |name: &String| {
            let named = self.volumes.iter().find(|volume| volume.name == *name);
            named.is_some_and(|volume| volume.host.is_some() || volume.persistent.is_some())
        };
        container.volume_mounts.iter().any(|mount| !mount.read_only && lasts(&mount.name))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::validation::features::Features;

    #[test]
    fn a_task_that_can_write_to_a_volume_has_30_seconds_unless_it_names_a_time() {
        let host = |mode| json!({"volumes": [{"containerPath": "/d", "hostPath": "/srv/d", "mode": mode}], "docker": {"image": "db"}});
        let shared = |is_read_only| json!([{"name": "d", "target": "/d", "readOnly": is_read_only}]);
        let image = json!({"docker": {"image": "db"}});
        for (document, seconds, lease_seconds) in [
            (json!({"id": "/a", "container": image}), 3, 3),
            (json!({"id": "/a", "container": host("RO")}), 3, 3),
            (json!({"id": "/a", "container": host("RW")}), 30, 3),
            (json!({"id": "/a", "container": host("RW"), "taskKillGracePeriodSeconds": 5}), 5, 5),
            (json!({"id": "/g/a", "container": image, "sharedVolumes": shared(true)}), 3, 3),
            (json!({"id": "/g/a", "container": image, "sharedVolumes": shared(false)}), 30, 3),
        ] {
            let app = crate::app::create(&document, &Features::default()).unwrap();
            assert_eq!(
                (app.kill_grace_millis(), app.lease_grace_millis()),
                (seconds * 1000, lease_seconds * 1000),
                "{document}"
            );
        }
    }
}
