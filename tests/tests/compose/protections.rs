//! A release from a stale or incomplete checkout removes no protection.

use std::fs;

use super::folders::{Checkout, SERVICE, with_checkout};
use super::{failing, succeeding};

fn declare(shop: &Checkout<'_>, service: &str, rest: &str) -> anyhow::Result<()> {
    fs::create_dir_all(shop.directory)?;
    Ok(fs::write(shop.directory.join("compose.yaml"), format!("services: {{app: {{{service}}}}}\n{rest}"))?)
}

#[test]
fn a_variable_that_is_not_set_empties_no_deployed_value() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let in_command =
            SERVICE.replace("sleep 1000", "[sh, -c, 'sleep 1000', '--requirepass', '${PASSWORD}']");
        let in_variable = format!("{SERVICE}, environment: {{URL: 'redis://:${{PASSWORD}}@db'}}");
        let in_list = format!("{SERVICE}, environment: ['KEY=$PASSWORD']");
        let passed_on = format!("{SERVICE}, environment: [PASSWORD]");
        for service in [&in_command, &in_variable, &passed_on, &in_list] {
            declare(&shop, service, "")?;
            shop.here("echo PASSWORD=secret >.env")?;
            shop.run("compose up")?;
            shop.here("rm .env")?;
            let said = failing(&mut shop.command("compose up"))?;
            assert!(
                said.contains("PASSWORD is not set") && said.contains("${PASSWORD:-}"),
                "{service}: {said}"
            );
        }
        declare(&shop, &in_list.replace("$PASSWORD", "${PASSWORD:-}"), "")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "echo x$KEY")?, "x");
        // There is nothing left to lose.
        declare(&shop, &in_list, "")?;
        shop.run("compose up").map(drop)
    })
}

#[test]
fn a_checkout_without_its_env_files_does_not_fall_back_to_defaults() -> anyhow::Result<()> {
    with_checkout(|shop| {
        let inputs =
            "environment: ['KEY=${PASSWORD:-changeme}'], env_file: [{path: app.env, required: false}]";
        declare(&shop, &format!("{SERVICE}, {inputs}"), "")?;
        shop.here("echo PASSWORD=secret >.env; echo API=secret >app.env")?;
        shop.run("compose up")?;
        for (file, lack) in [(".env", "the variable PASSWORD"), ("app.env", "the file app.env")] {
            shop.here(&format!("mv {file} away"))?;
            let said = failing(&mut shop.command("compose up"))?;
            assert!(said.contains(lack), "{said}");
            shop.here(&format!("mv away {file}"))?;
        }
        shop.here("rm .env; : >app.env")?;
        succeeding(shop.command("compose up").env("PASSWORD", "changeme"))?;
        // A new default is a change of the file, like any other.
        declare(&shop, &format!("{SERVICE}, {}", inputs.replace("changeme", "other")), "")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "echo $KEY$API")?, "other");
        Ok(())
    })
}

#[test]
fn a_secret_that_was_replaced_stays_so_until_its_file_changes() -> anyhow::Result<()> {
    with_checkout(|shop| {
        declare(&shop, &format!("{SERVICE}, secrets: [key]"), "secrets: {key: {file: ./key.txt}}")?;
        shop.run("ca init")?;
        shop.here("printf leaked >key.txt; printf fresh >fresh.txt")?;
        shop.run("compose up")?;
        succeeding(
            shop.command("secrets put shop/key").stdin(fs::File::open(shop.directory.join("fresh.txt"))?),
        )?;
        // A new clone has the old value in a new file.
        shop.here("touch key.txt")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "cat /run/secrets/key")?, "fresh");

        shop.here("printf newest >key.txt")?;
        shop.run("compose up")?;
        assert_eq!(shop.there("/shop/app", "cat /run/secrets/key")?, "newest");
        // Between two checkouts, their owners decide.
        shop.here("printf leaked >key.txt")?;
        shop.refuses("compose up", "has a newer value than yours")
    })
}
