//! Suggests `cpus` and `mem` for an app whose reservation is far from what its tasks use. Pure.

use std::fmt;

use spec::app::App;

use crate::measured::load_history::UsePeaks;

/// Measurements that a suggestion needs: a quarter of an hour in a small cluster.
const SAMPLES_MIN: u32 = 60;
/// What a suggestion has for each unit that was used.
const HEADROOM: f64 = 1.5;
/// A reservation is too large if it is this many times the peak, and if a smaller one saves at least so much.
const WASTE_FACTOR: f64 = 3.0;
const CPUS_SAVED_MIN: f64 = 0.25;
const MEM_SAVED_MIN: f64 = 128.0;
/// A reservation is too small if this share of it is used: of CPU on average, of memory at the peak.
const TIGHT_SHARE: f64 = 0.9;
/// Suggestions are multiples of these, and at least twice as much.
const CPUS_STEPS_PER_CORE: f64 = 20.0;
const MEM_STEP: f64 = 16.0;

/// A better reservation for each task of an app. Its text is the reason.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BetterSize {
    /// Cores; `None` if the reservation is about right.
    pub cpus: Option<f64>,
    /// MiB; `None` if the reservation is about right.
    pub mem: Option<f64>,
    reserved: (f64, f64),
    peaks: UsePeaks,
}

/// Returns a better size, if there is one. A resource that the autoscaler follows gets none: more instances are the remedy there.
pub fn better_size(app: &App, peaks: &UsePeaks) -> Option<BetterSize> {
    if peaks.config != app.config_version() || peaks.samples < SAMPLES_MIN {
        return None;
    }
    let cpus_for = |used: f64| (used * HEADROOM * CPUS_STEPS_PER_CORE).ceil().max(2.0) / CPUS_STEPS_PER_CORE;
    let mem_for = |used: f64| (used * HEADROOM / MEM_STEP).ceil().max(2.0) * MEM_STEP;
    let (cpus_peak, mem_peak) = (f64::from(peaks.cpus), f64::from(peaks.mem));
    let cpus = match mean_cpus(peaks) {
        // Less than one step is too little to tell.
        mean if mean >= (TIGHT_SHARE * app.cpus).max(1.0 / CPUS_STEPS_PER_CORE) => Some(cpus_for(mean)),
        _ if cpus_peak * WASTE_FACTOR > app.cpus => None,
        _ => Some(cpus_for(cpus_peak)).filter(|cpus| app.cpus - cpus >= CPUS_SAVED_MIN),
    };
    let mem = Some(mem_for(mem_peak)).filter(|mem| {
        mem_peak >= TIGHT_SHARE * app.mem
            || mem_peak * WASTE_FACTOR <= app.mem && app.mem - mem >= MEM_SAVED_MIN
    });
    let cpus = cpus.filter(|_| app.autoscale.as_ref().is_none_or(|it| it.cpu_percent.is_none()));
    let mem = mem.filter(|_| app.autoscale.as_ref().is_none_or(|it| it.mem_percent.is_none()));
    cpus.or(mem).map(|_| BetterSize { cpus, mem, reserved: (app.cpus, app.mem), peaks: *peaks })
}

fn mean_cpus(peaks: &UsePeaks) -> f64 {
    f64::from(peaks.cpus_sum) / f64::from(peaks.samples.max(1))
}

impl fmt::Display for BetterSize {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { peaks, reserved: (cpus, mem), .. }, mean) = (self, mean_cpus(&self.peaks));
        let of_cpus = self.cpus.map(|better| match better > *cpus {
            true => format!("{mean:.2} of its {cpus} CPUs on average"),
            false => format!("at most {:.2} of its {cpus} CPUs", peaks.cpus),
        });
        let of_mem = self.mem.map(|_| format!("at most {:.0} of its {mem} MiB", peaks.mem.ceil()));
        let used = of_cpus.into_iter().chain(of_mem).collect::<Vec<_>>().join(" and ");
        match peaks.until.millis_since(peaks.from) / 60_000 {
            minutes @ ..120 => write!(formatter, "in {minutes} minutes a task used {used}"),
            minutes => write!(formatter, "in {} hours a task used {used}", minutes / 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture::app;

    use super::*;

    fn peaks(app: &App, mean: f32, cpus: f32, mem: f32) -> UsePeaks {
        let (config, from) = (app.config_version(), app.version);
        UsePeaks {
            config,
            from,
            until: from.plus_seconds(1_500),
            samples: 100,
            cpus_sum: mean * 100.0,
            cpus,
            mem,
        }
    }

    #[test]
    fn only_a_reservation_that_is_far_off_gets_a_suggestion_and_that_gets_none() {
        for (cpus, mem, (mean, cpus_peak, mem_peak), expected) in [
            (2.0, 2048.0, (0.05, 0.125, 100.0), Some((Some(0.2), Some(160.0)))),
            (1.0, 512.0, (0.1, 0.4, 200.0), None),
            (0.25, 128.0, (0.0, 0.0, 1.0), None),
            (0.5, 256.0, (0.5, 0.5, 100.0), Some((Some(0.75), None))),
            (0.5, 256.0, (0.1, 0.5, 240.0), Some((None, Some(368.0)))),
            (0.01, 32.0, (0.02, 0.03, 300.0), Some((None, Some(464.0)))),
        ] {
            let web = app("/web", json!({"cpus": cpus, "mem": mem}));
            let peaks = peaks(&web, mean, cpus_peak, mem_peak);
            let better = better_size(&web, &peaks).map(|size| (size.cpus, size.mem));
            assert_eq!(better, expected, "{cpus} {mem}");
            let (new_cpus, new_mem) = better.unwrap_or_default();
            let resized = App { cpus: new_cpus.unwrap_or(cpus), mem: new_mem.unwrap_or(mem), ..web };
            assert_eq!(better_size(&resized, &peaks), None, "{cpus} {mem}");
        }
    }

    #[test]
    fn a_suggestion_needs_enough_measurements_of_this_configuration_and_leaves_the_autoscaler_alone() {
        let autoscale = json!({"min": 1, "max": 3, "cpuPercent": 70});
        let web = app("/web", json!({"cpus": 2, "mem": 2048, "autoscale": autoscale}));
        let enough = peaks(&web, 0.05, 0.1, 100.0);
        let better = better_size(&web, &enough).unwrap();
        assert_eq!(
            (better.cpus, &*better.to_string()),
            (None, "in 25 minutes a task used at most 100 of its 2048 MiB")
        );
        assert_eq!(better_size(&web, &UsePeaks { samples: SAMPLES_MIN - 1, ..enough }), None);
        assert_eq!(better_size(&web, &UsePeaks { config: enough.config.plus_millis(1), ..enough }), None);
    }
}
