//! A migration runs again exactly when the data that it has worked on is replaced.

use std::fs;

use super::folders::{SERVICE, with_checkout};

#[test]
fn a_migration_runs_again_after_the_data_of_a_dependency_is_replaced() -> anyhow::Result<()> {
    with_checkout(|shop| {
        // It reaches the database only through another service, and counts its runs in a volume of its own.
        let migrate = SERVICE.replace("sleep 1000", "[sh, -c, 'echo ran >>/log/runs']");
        let declare = |volume: &str| {
            let text = format!(
                "services:
  db: {{{SERVICE}, volumes: ['{volume}:/d']}}
  pool: {{{SERVICE}, depends_on: [db]}}
  migrate: {{{migrate}, depends_on: [pool], volumes: ['log:/log']}}
  web: {{{SERVICE}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}, volumes: ['log:/log:ro']}}
volumes: {{{volume}: {{}}, log: {{}}}}"
            );
            fs::create_dir_all(shop.directory)?;
            fs::write(shop.directory.join("compose.yaml"), text)
        };
        let runs_after_up = || {
            shop.run("compose up --override-protection")?;
            anyhow::Ok(shop.there("/shop/web", "cat /log/runs")?.matches("ran").count())
        };

        declare("data")?;
        assert_eq!(runs_after_up()?, 1);
        shop.run("volumes backup /shop/data data.tar")?;
        assert_eq!(runs_after_up()?, 1);

        shop.run("volumes restore /shop/data data.tar")?;
        assert_eq!([runs_after_up()?, runs_after_up()?], [2, 2]);

        declare("renamed")?;
        assert_eq!([runs_after_up()?, runs_after_up()?], [3, 3]);
        Ok(())
    })
}

#[test]
fn a_restored_database_gets_its_schema_again() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let migrate =
            SERVICE.replace("sleep 1000", "[sqlite3, /d/app.db, 'create table if not exists orders(x)']");
        let text = format!(
            "services:
  migrate: {{{migrate}, volumes: ['data:/d']}}
  web: {{{SERVICE}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}, volumes: ['data:/d']}}
volumes: {{data: {{}}}}"
        );
        fs::create_dir_all(shop.directory)?;
        fs::write(shop.directory.join("compose.yaml"), text)?;
        shop.run("compose up")?;

        shop.here("mkdir data; sqlite3 data/app.db 'create table users(x)'; tar -cf old.tar data")?;
        shop.run("volumes restore /shop/data old.tar")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/web", "sqlite3 /d/app.db .tables")?, "orders users");

        // The same as definitions, of which a set must not lose the one that runs again.
        let clusterctl = harness::programs_dir()?.join("clusterctl");
        shop.here(&format!("mkdir apps; {} compose convert >apps/shop.json", clusterctl.display()))?;
        for line in ["deploy apps/shop.json", "apply apps --prune --yes"] {
            shop.run(line)?;
            shop.run("volumes restore /shop/data old.tar")?;
            shop.run(line)?;
            assert_eq!(shop.there("/shop/web", "sqlite3 /d/app.db .tables")?, "orders users", "{line}");
        }
        Ok(())
    })
}
