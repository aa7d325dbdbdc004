//! The commands, files and logs of containers.

use std::path::PathBuf;

use async_trait::async_trait;
use base::ids::TaskId;
use spec::wire::{OpenExec, OpenLog};
use transfer::{TaskPath, TransferBody, TransferResult};

use super::DockerRuntime;
use super::create::container_name;
use super::{copy, exec};
use crate::task::{
    ExecSession, LogStream, RunStatus, RuntimeAccess, RuntimeError, WrittenVolume, check_request,
};

#[async_trait]
impl RuntimeAccess for DockerRuntime {
    async fn read_anonymous_volume(&self, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        copy::read_anonymous_volume(&self.exec_transport.version, at).await
    }

    async fn written_volumes(&self, task: &TaskId) -> Result<Vec<WrittenVolume>, RuntimeError> {
        self.find_written_volumes(task).await
    }

    async fn start_check(&self, task: &TaskId, command: &[String]) -> Result<ExecSession, RuntimeError> {
        match self.open_exec(&check_request(task, command)).await {
            Err(RuntimeError::Failed(_))
                if matches!(self.inspect(task).await?.status, RunStatus::Exited(_)) =>
            {
                Err(RuntimeError::NotFound)
            }
            started => started,
        }
    }

    async fn open_exec(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        if request.attaches() {
            return self.attach(request).await;
        }
        exec::open(&self.api, &self.exec_transport, &container_name(&request.task), request).await
    }

    async fn read_files(&self, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        copy::read(&self.exec_transport.version, at).await
    }

    async fn write_files(&self, at: &TaskPath, archive: TransferBody) -> TransferResult<()> {
        copy::write(&self.exec_transport.version, at, archive).await
    }

    fn container_files(&self) -> Option<&dyn crate::task::ContainerFiles> {
        Some(self)
    }

    async fn log_file(&self, task: &TaskId) -> Option<PathBuf> {
        let container = self.inspect(task).await.ok()?;
        self.logs.file(&container.id).await
    }

    async fn log(&self, request: &OpenLog) -> Result<LogStream, RuntimeError> {
        // The log stream reports a missing container too late, so that is checked first.
        let container = self.inspect(&request.task).await?;
        self.logs.read(&self.api, &self.exec_transport.version, container, request).await
    }
}
