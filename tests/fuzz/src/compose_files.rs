//! The fuzz target for Compose projects.

use std::path::PathBuf;

use compose::Options;

/// Far below the real limit, so that an input which expands stays within the memory of a target.
const EXPANDED_BYTES: usize = 1 << 20;
const FILES: [&str; 4] = ["/p/compose.yaml", "/p/.env", "/p/compose.override.yaml", "/p/other"];

/// Reads a project whose files are separated by form feeds. What it prints as JSON must be JSON.
pub(crate) fn project(input: &[u8]) {
    let contents = input.split(|byte| *byte == b'\x0c').map(<[u8]>::to_vec);
    let files = FILES.into_iter().map(PathBuf::from).zip(contents).collect();
    let options = Options { directory: "/p".into(), ..Options::default() };
    let Ok(project) = compose::load_from_memory(&options, &files, EXPANDED_BYTES) else { return };
    serde_json::from_str::<serde_json::Value>(&project.to_json()).expect("what was written is read");
    assert!(project.to_yaml().starts_with("name: "));
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let project = "x-base: &base {image: 'web:${TAG:-1}', mem_limit: 1g, stop_grace_period: 1m30s}
include: [other]
services:
  web: {<<: *base, ports: ['127.0.0.1:80-81:80-81/udp'], volumes: ['./a:/a:ro'], command: a 'b c', env_file: .env}
  worker: {extends: {file: other, service: db}, depends_on: [web], profiles: [all]}
\x0cexport TAG=\"2\\n\" # note\nCOMPOSE_PROFILES=all
\x0cservices: {web: {ports: !override [1], command: !reset null}}
\x0cservices: {db: {build: ., healthcheck: {test: 'true'}}}";
    vec![project.into()]
}
