//! A client of the REST API for tests.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use api::{AgentList, AppList, TaskList};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::http::{self, HttpResponse};
use crate::{wait_for, wait_until};

/// A master or a cluster with a REST API.
pub trait RestClient {
    /// Returns the address of the API.
    fn http(&self) -> SocketAddr;

    /// Sends a request with a JSON body and returns the whole response.
    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> anyhow::Result<HttpResponse> {
        Ok(http::tcp(self.http(), method, path, body)?)
    }

    /// Sends a request with a JSON body, or with none if `body` is null. Returns the status and the JSON of
    /// the response.
    fn call(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
        let response = self.exchange(method, path, &http::json_body(body))?;
        Ok((response.status, response.json()))
    }

    /// Sends a request that must succeed. Returns the JSON of the response.
    fn request_ok(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let response = self.exchange(method, path, &http::json_body(body))?;
        response.success().with_context(|| format!("{method} {path}"))
    }

    /// Sends a GET request that must succeed. Returns the JSON of the response.
    fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.request_ok("GET", path, &Value::Null)
    }

    /// Sends a GET request that must succeed, and decodes the response. Tests of the wire format use [`Self::get`].
    fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        serde_json::from_value(self.get(path)?).with_context(|| format!("GET {path}"))
    }

    /// Returns the bytes that agents have sent each other directly, and through this master, which has to lead.
    fn transferred_bytes(&self) -> anyhow::Result<[u64; 2]> {
        let metrics = self.exchange("GET", "/metrics/prometheus", &[])?.body;
        let bytes = |path: &str| {
            let name = format!("gantry_transfer_bytes_total{{path=\"{path}\"}} ");
            let value = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
            value.ok_or_else(|| anyhow::anyhow!("the metrics lack {name}"))
        };
        Ok([bytes("direct")?, bytes("relayed")?])
    }

    /// Creates an app.
    fn create_app(&self, app: &Value) -> anyhow::Result<()> {
        self.request_ok("POST", "/v2/apps", app).map(drop)
    }

    /// Returns an app with its tasks and its last failure.
    fn app(&self, id: &str) -> anyhow::Result<Value> {
        Ok(self.get(&format!("/v2/apps/{id}?embed=app.tasks&embed=app.lastTaskFailure"))?["app"].take())
    }

    /// Returns all tasks.
    fn tasks(&self) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get("/v2/tasks")?["tasks"].take())?)
    }

    /// Returns the ids of the running tasks.
    fn running_tasks(&self) -> anyhow::Result<BTreeSet<String>> {
        let TaskList { tasks } = self.read("/v2/tasks")?;
        Ok(tasks.into_iter().filter(|task| task.state == "TASK_RUNNING").map(|task| task.id).collect())
    }

    /// Waits until exactly `wanted` tasks exist and all of them run. Returns their ids.
    fn wait_for_tasks(&self, wanted: usize) -> anyhow::Result<BTreeSet<String>> {
        wait_until(&format!("{wanted} running tasks"), || {
            let (all, running) = (self.tasks()?.len(), self.running_tasks()?);
            if all != wanted || running.len() != wanted {
                let AppList::<Value> { apps } = self.read("/v2/apps?embed=apps.lastTaskFailure")?;
                let failures: Vec<_> =
                    apps.into_iter().filter_map(|app| Some(app.last_task_failure?.message)).collect();
                anyhow::bail!("{} of {all} run: {}", running.len(), failures.join("; "));
            }
            Ok(running)
        })
    }

    /// Waits until an app has `count` running tasks and no staged ones.
    fn wait_until_running(&self, id: &str, count: u64) -> anyhow::Result<()> {
        wait_until(&format!("{count} running tasks of {id}"), || {
            let app = self.app(id)?;
            ensure!(app["tasksRunning"] == count && app["tasksStaged"] == 0, "{app}");
            Ok(())
        })
    }

    /// Waits until exactly `count` agents are connected.
    fn wait_for_agents(&self, count: usize) -> anyhow::Result<()> {
        wait_until(&format!("{count} connected agents"), || {
            let AgentList { agents } = self.read("/v2/agents")?;
            let connected = agents.iter().filter(|agent| agent.presence == "connected").count();
            ensure!(connected == count, "{connected} of {} are connected", agents.len());
            Ok(())
        })
    }

    /// Waits until a task of an app has failed. Returns the last failure.
    fn wait_for_failure(&self, id: &str) -> anyhow::Result<Value> {
        wait_until(&format!("a failure of {id}"), || {
            let failure = self.app(id)?["lastTaskFailure"].take();
            ensure!(failure.is_object(), "no failure yet");
            Ok(failure)
        })
    }

    /// Removes every app and waits until all tasks have ended. The deployment ends a moment later, and locks the ids until then.
    fn remove_all(&self) -> anyhow::Result<()> {
        self.request_ok("DELETE", "/v2/groups?force=true", &Value::Null)?;
        wait_for("all tasks to end", || Ok(self.tasks()?.is_empty()))?;
        wait_for("the removal to end", || {
            Ok(self.get("/v2/deployments")?.as_array().is_some_and(Vec::is_empty))
        })
    }
}

impl RestClient for SocketAddr {
    fn http(&self) -> SocketAddr {
        *self
    }
}
