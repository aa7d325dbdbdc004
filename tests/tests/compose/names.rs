//! A name that comes from a directory never leads to somebody else's project, or away from one's own.

use std::fs;

use super::folders::{Checkout, SERVICE, with_checkout};
use super::{failing, succeeding};

fn write_project(checkout: &Checkout<'_>, directory: &str) -> anyhow::Result<()> {
    let directory = checkout.directory.join(directory);
    fs::create_dir_all(&directory)?;
    let text = format!("services: {{app: {{{SERVICE}, volumes: ['data:/d']}}}}\nvolumes: {{data: {{}}}}");
    Ok(fs::write(directory.join("compose.yaml"), text)?)
}

#[test]
fn two_directories_outside_git_share_a_project_only_after_it_was_named() -> anyhow::Result<()> {
    with_checkout(|home| {
        write_project(&home, "mine/app")?;
        write_project(&home, "theirs/app")?;
        home.run("compose -f mine/app/compose.yaml up")?;
        let said = failing(&mut home.command("compose -f theirs/app/compose.yaml down -v"))?;
        assert!(said.contains("add `-p app`"), "{said}");
        home.run("compose -f theirs/app/compose.yaml -p app up -m theirs")?;
        for owner in ["theirs", "mine"] {
            home.run(&format!("compose -f {owner}/app/compose.yaml up"))?;
        }
        Ok(())
    })
}

#[test]
fn another_repository_with_a_directory_of_the_same_name_changes_nothing() -> anyhow::Result<()> {
    with_checkout(|home| {
        write_project(&home, "shop/docker")?;
        write_project(&home, "blog/docker")?;
        home.here(
            "for name in shop blog; do (cd $name; git init -q; commit $name); done; git clone -q shop behind",
        )?;
        home.here("cd shop; echo >new; commit second")?;
        let compose =
            |checkout: &str, verb: &str| format!("compose -f {checkout}/docker/compose.yaml {verb}");
        let is_refused = |line: String| {
            let said = failing(&mut home.command(&line))?;
            anyhow::ensure!(said.contains("another Git repository") && said.contains("-p NAME"), "{said}");
            anyhow::Ok(())
        };

        home.run(&compose("shop", "up"))?;
        for verb in ["up", "down -v", "stop", "run app sleep 0", "env set A=1"] {
            is_refused(compose("blog", verb))?;
        }
        is_refused("deploy blog/docker/compose.yaml".to_owned())?;
        home.run(&compose("blog", "-p blog up --plan"))?;
        for other in ["without-git", "shop/admin"] {
            write_project(&home, &format!("{other}/docker"))?;
            is_refused(compose(other, "down -v"))?;
        }

        home.here("cd shop; echo >newer; commit third; cd ..; for name in shop blog; do git clone -q --depth 1 file://$PWD/$name ci-$name; done")?;
        home.run(&compose("ci-shop", "up"))?;
        is_refused(compose("ci-blog", "up"))?;
        assert!(home.run(&compose("behind", "up"))?.contains("git pull"));

        home.run(&compose("shop", "down"))?;
        is_refused(compose("blog", "up"))?;
        home.run(&compose("shop", "up --plan"))?;
        Ok(())
    })
}

#[test]
fn a_project_is_named_after_a_link_and_keeps_an_earlier_name() -> anyhow::Result<()> {
    with_checkout(|home| {
        write_project(&home, "releases/20270107")?;
        write_project(&home, "releases/20270108")?;
        home.here("ln -s releases/20270107 current")?;
        let in_shell = |directory: &str, line: &str| {
            let mut command = home.command(line);
            command.current_dir(home.directory.join(directory)).env("PWD", home.directory.join(directory));
            command
        };
        assert!(succeeding(&mut in_shell("current", "compose config"))?.contains("name: current"));

        succeeding(&mut in_shell("releases/20270107", "compose up"))?;
        home.here("ln -sfn releases/20270108 current")?;
        for mut command in [
            in_shell("current", "compose up"),
            home.command("compose -f current/compose.yaml up"),
            home.command("compose --project-directory current down"),
        ] {
            let said = failing(&mut command)?;
            assert!(said.contains("`-p 20270107`"), "{said}");
        }

        succeeding(&mut in_shell("current", "compose -p 20270107 down -v"))?;
        succeeding(&mut in_shell("current", "compose up"))?;
        home.there("/current/app", "echo row >/d/f")?;
        let said = failing(&mut in_shell("releases/20270108", "compose up"))?;
        assert!(said.contains("`-p current`"), "{said}");
        Ok(())
    })
}
