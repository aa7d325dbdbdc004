//! Runs `examples/shop` unedited, with the commands of its README. The two base images are assembled from Debian's packages.

use std::fs;
use std::time::Instant;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::MACHINES;
use harness::{cargo, debian, packages, wait_until};
use serde_json::Value;

use super::Site;

/// Builds the base images. The shop's packages are there already, so its `apt-get` has nothing left to do.
const BASE_IMAGES: &str = r"
docker import $system gantry-test/debian-flask
cd $checkout/tests/tests/compose/images
docker build --file flask.Dockerfile --target postgres --tag postgres:15 .
printf 'FROM gantry-test/debian-flask\nRUN ln -sf true /usr/bin/apt-get' | docker build --tag debian:bookworm-slim -
cp -r $checkout/examples/shop /run/disk
";

#[test]
fn the_example_shop_takes_orders_is_dumped_and_outlives_its_databases_machine() -> anyhow::Result<()> {
    let system = debian::system("postgresql,python3-psycopg2,wget")?;
    packages::ensure_programs(&[("curl", "curl"), ("openssl", "openssl")])?;
    in_namespace(|scratch| {
        let checkout = cargo::root();
        let readme = fs::read_to_string(checkout.join("examples/shop/README.md"))?;
        let blocks = Vec::from_iter(readme.split("```").filter_map(|block| block.strip_prefix("text\n")));
        let [deploy, order, change_password] = blocks[..] else {
            anyhow::bail!("the README has other commands: {blocks:?}")
        };

        let mut site = Site::new(scratch, &MACHINES)?;
        for machine in 0..MACHINES.len() {
            site.run(machine, &format!("system={system:?} checkout={checkout:?}{BASE_IMAGES}"))?;
        }
        site.init(0..MACHINES.len(), "--ingress")?;
        let deploy = deploy.replace("-apr1", "-apr1 sesame");
        site.run(0, &format!("clusterctl network enable; cd shop\n{deploy}"))?;

        let ip = site.0.machines[0].ip;
        assert!(site.run(0, &order.replace("10.0.0.1", &ip.to_string()))?.starts_with("teapot\n"));
        let ordered = Instant::now();
        let admin = format!("curl -fsS --cacert ca.pem --connect-to ::{ip} https://shop.internal/admin");
        super::assert_fails(site.run(0, &admin), "401");
        for line in [&format!("{admin} -u admin:sesame"), "cd shop; clusterctl compose run report"] {
            assert!(site.run(0, line)?.contains("orders in the last day: 1"), "{line}");
        }

        site.run(0, &format!("cd shop\n{change_password}"))?;
        let report = site.run(0, "cd shop; clusterctl compose run report")?;
        assert!(report.contains("orders in the last day: 1"), "{report}");

        // Docker's own output goes elsewhere.
        let release = "cd shop; mkdir ../quiet; printf '#!/bin/sh\\n[ $1 != build ] || exec >/dev/null 2>&1\\nexec %s \"$@\"' \\
            $(command -v docker) >../quiet/docker; chmod +x ../quiet/docker; echo '# changed' >>app/shop.py
            PATH=$PWD/../quiet:$PATH clusterctl compose up --build 2>&1";
        let printed = site.run(0, release)?;
        assert!(printed.lines().count() <= 12 && printed.contains("web      Healthy"), "{printed}");

        // The workflow deploys each push of a preview from a new checkout.
        for push in 1..=2 {
            let checkout = format!(
                "mkdir pr-{push}; cd shop; cp -r app compose.yaml prepare-preview ../pr-{push}; cd ../pr-{push}"
            );
            site.run(
                0,
                &format!(
                    "{checkout}; ./prepare-preview shop-pr-1; clusterctl compose -p shop-pr-1 up --expires 3d"
                ),
            )?;
        }
        site.run(0, "clusterctl compose -p shop-pr-1 down --volumes")?;

        let target = tempfile::tempdir_in("/var/tmp")?;
        site.run(0, &format!("clusterctl backups enable {:?}", target.path()))?;
        site.run(0, "clusterctl backups restore /shop/db --dump --file db.sql; grep teapot db.sql")?;

        let lost = wait_until("a mirror with the order", || {
            let age_max = ordered.elapsed().as_secs();
            let volumes: Vec<Value> =
                serde_json::from_str(&site.run(0, "clusterctl volumes --output json")?)?;
            let data = volumes.iter().find(|volume| volume["owner"] == "/shop/data").context("no volume")?;
            ensure!(data["mirror"]["ageSeconds"].as_u64().is_some_and(|age| age < age_max), "{data}");
            (0..MACHINES.len())
                .find(|machine| site.run(*machine, "docker ps | grep postgres").is_ok())
                .context("no database")
        })?;
        site.0.destroy(lost)?;
        let other = (lost + 1) % MACHINES.len();
        let status = || site.run(other, "clusterctl status || true").unwrap_or_default();
        let orders = "clusterctl exec /shop/web -- wget -qO- 127.0.0.1:8000/orders 2>/dev/null";
        assert_eq!(wait_until("the shop", || site.run(other, orders)).with_context(status)?, "teapot\n");
        Ok(())
    })
}
