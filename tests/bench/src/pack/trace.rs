//! Reads a cluster and its tasks from two CSV files with column names, the format of Alibaba's public
//! cluster-trace-gpu-v2023 (Weng et al., USENIX ATC 2023). Other columns are ignored.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use serde::Deserialize;
use serde_json::json;
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;

use crate::place::bench_cluster::{agent_info, app_document};

/// Number of parts of a GPU that can be requested.
const GPU_PARTS: u64 = 1_000;

/// How GPUs are counted. Gantry assigns only whole ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum GpuMode {
    /// A task that requests a share of a GPU gets a whole one.
    Whole,
    /// All GPUs of a machine form one pool of thousandths, so a share may span two GPUs. This is an upper
    /// bound for the benefit of sharing.
    Pooled,
    /// GPUs are ignored; only CPU and memory count.
    Ignored,
}

/// A row of the machines file.
#[derive(Debug, Deserialize, PartialEq)]
pub(crate) struct MachineRow {
    pub(super) cpu_milli: u64,
    pub(super) memory_mib: u64,
    pub(super) gpu: u64,
    #[serde(default)]
    pub(super) model: String,
}

/// A row of the tasks file.
#[derive(Debug, Deserialize, PartialEq)]
pub(super) struct TaskRow {
    pub(super) cpu_milli: u64,
    pub(super) memory_mib: u64,
    pub(super) num_gpu: u64,
    /// Requested thousandths of each GPU.
    pub(super) gpu_milli: Option<u64>,
    /// Accepted GPU models as `A|B`; empty accepts all.
    #[serde(default)]
    pub(super) gpu_spec: String,
}

/// Reads the rows of a file in order.
pub(crate) fn read<T: for<'a> Deserialize<'a>>(path: &Path) -> anyhow::Result<Vec<T>> {
    let file = std::fs::File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    parse(file).with_context(|| format!("{} is not a CSV file with the expected columns", path.display()))
}

pub(super) fn parse<T: for<'a> Deserialize<'a>>(text: impl Read) -> anyhow::Result<Vec<T>> {
    let rows: Vec<T> = csv::Reader::from_reader(text).deserialize().collect::<Result<_, _>>()?;
    if rows.is_empty() {
        bail!("it has no rows");
    }
    Ok(rows)
}

impl MachineRow {
    /// Converts the machine to an agent with this number. The GPU model becomes the attribute `model`.
    pub(crate) fn agent(&self, number: usize, gpus: GpuMode) -> AgentInfo {
        let parts = match gpus {
            GpuMode::Whole => 1,
            GpuMode::Pooled => GPU_PARTS,
            GpuMode::Ignored => 0,
        };
        let capacity = Resources {
            cpus_milli: self.cpu_milli,
            mem_mib: self.memory_mib,
            disk_mib: 0,
            gpus: self.gpu * parts,
        };
        let mut info = agent_info(number, capacity);
        if !self.model.is_empty() {
            info.attributes.insert("model".to_owned(), self.model.clone());
        }
        info
    }
}

impl TaskRow {
    /// Converts the task to an app with one instance.
    pub(super) fn app(&self, number: usize, gpus: GpuMode) -> anyhow::Result<Arc<App>> {
        let gpus = match gpus {
            GpuMode::Whole => self.num_gpu,
            GpuMode::Pooled => self.num_gpu * self.gpu_milli.unwrap_or(GPU_PARTS),
            GpuMode::Ignored => 0,
        };
        let constraints = match self.gpu_spec.as_str() {
            "" => json!([]),
            models => json!([["model", "LIKE", models]]),
        };
        let changes = json!({"cpus": self.cpu_milli as f64 / 1000.0, "mem": self.memory_mib, "gpus": gpus,
            "constraints": constraints, "portDefinitions": []});
        let document = app_document(&format!("/t{number}"), 1, changes);
        Ok(Arc::new(serde_json::from_value(document).context("not an app")?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\nn0,32000,262144,0,\nn1,96000,393216,8,G2\n";
    const TASKS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos\n\
        t0,1500,1024,0,0,,LS\nt1,6000,12288,1,460,V100M16|V100M32,BE\nt2,6000,12288,2,,,BE\n";

    #[test]
    fn lines_become_agents_and_apps() {
        let nodes: Vec<MachineRow> = parse(NODES.as_bytes()).unwrap();
        let tasks: Vec<TaskRow> = parse(TASKS.as_bytes()).unwrap();
        let agent = |n: usize, gpus| nodes[n].agent(n, gpus);
        assert_eq!(
            (agent(0, GpuMode::Whole).capacity.cpus_milli, agent(0, GpuMode::Whole).capacity.gpus),
            (32_000, 0)
        );
        assert_eq!(
            [GpuMode::Whole, GpuMode::Pooled, GpuMode::Ignored].map(|gpus| agent(1, gpus).capacity.gpus),
            [8, 8000, 0]
        );
        assert_eq!(agent(1, GpuMode::Whole).attributes["model"], "G2");
        assert!(!agent(0, GpuMode::Whole).attributes.contains_key("model"));
        let asked = |gpus| [0, 1, 2].map(|n: usize| tasks[n].app(n, gpus).unwrap().resources().gpus);
        assert_eq!((asked(GpuMode::Whole), asked(GpuMode::Pooled)), ([0, 1, 2], [0, 460, 2000]));
        let app = tasks[1].app(1, GpuMode::Whole).unwrap();
        assert_eq!((app.resources().cpus_milli, app.resources().mem_mib), (6000, 12_288));
        assert_eq!(app.constraints[0].value.as_deref(), Some("V100M16|V100M32"));
    }

    #[test]
    fn an_invalid_table_is_refused() {
        for text in
            ["", "sn,cpu_milli\nn0,1\n", "cpu_milli,memory_mib,gpu\nmany,1,1\n", "cpu_milli,memory_mib,gpu\n"]
        {
            assert!(parse::<MachineRow>(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
