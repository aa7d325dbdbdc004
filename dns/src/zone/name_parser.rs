//! Parses names by the grammar of Mesos-DNS (mesos-dns.md section 2). It does not know which names exist.

use hickory_proto::rr::Name;
use spec::dns::names::{MARATHON, METRONOME};

use super::SrvProtocol;

/// The label that the unique names of apps are below. Mesos-DNS has no such names.
pub(super) const APP: &str = "app";
/// The label that the names of the instances of apps are below. Mesos-DNS has no such names.
pub(super) const INSTANCE: &str = "instance";

/// What a name is below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum NameScope {
    /// `<framework>.<domain>`: the names of apps and of their tasks, such as `web.marathon.mesos`.
    Task,
    /// `<framework>.slave.<domain>`, whose records have the addresses of agents.
    Agent,
    /// `app.<domain>`, where each name belongs to one app, also if two share a name elsewhere ([`spec::dns::names::unique_name`]).
    App,
}

/// The meaning of a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedName<'a> {
    /// The domain itself.
    Apex,
    /// A name that only has others below it: `_tcp`, `marathon.slave`.
    EmptyNonTerminal,
    Leader,
    Masters,
    Master(usize),
    Agents,
    NameServer,
    LeaderService,
    AgentService,
    Framework,
    /// `_framework._tcp` of this framework.
    FrameworkService(&'static str),
    /// `web`, `api.shop`, or the canonical name of a task.
    Host(NameScope, &'a str),
    /// `20200101120000ab1c2.report`: a run, or `report`: a job.
    Run(&'a str),
    /// `2.web`: an instance of an app.
    Instance(&'a str),
    /// `_web._tcp`, `_http._web._tcp`; the label keeps its underscore.
    Service {
        scope: NameScope,
        protocol: SrvProtocol,
        port: Option<&'a str>,
        label: &'a str,
    },
    /// `shop` of `shop._tcp`, which has `_api.shop._tcp` below it.
    AboveServices(NameScope, &'a str),
    /// A name that the grammar does not contain.
    Unknown,
}

/// Returns the labels below the apex in lower case, joined by dots; `None` outside of the zone. A `*` label
/// is dropped unless it is the first, since Mesos-DNS reads `web.*.marathon.mesos` as `web.marathon.mesos`.
/// Characters that no record name contains (such as a dot inside a label) become `?`, which matches no record
/// either.
pub(super) fn labels_below_apex(name: &Name, apex: &Name) -> Option<String> {
    if !apex.zone_of(name) {
        return None;
    }
    // `num_labels` does not count an asterisk in front.
    let below = name.iter().len() - apex.iter().len();
    let mut text = String::new();
    for (i, label) in name.iter().take(below).enumerate() {
        if i > 0 && label == b"*" {
            continue;
        }
        if i > 0 {
            text.push('.');
        }
        text.extend(label.iter().map(|byte| match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => char::from(*byte),
            b'A'..=b'Z' => char::from(byte.to_ascii_lowercase()),
            _ => '?',
        }));
    }
    Some(text)
}

/// Parses the labels below the apex.
pub(super) fn parse_name(text: &str) -> ParsedName<'_> {
    match text {
        "" => ParsedName::Apex,
        "leader" => ParsedName::Leader,
        "master" => ParsedName::Masters,
        "slave" => ParsedName::Agents,
        "ns1" => ParsedName::NameServer,
        "_tcp" | "_udp" => ParsedName::EmptyNonTerminal,
        "_leader._tcp" | "_leader._udp" => ParsedName::LeaderService,
        "_slave._tcp" => ParsedName::AgentService,
        _ => parse_master_number(text).map_or_else(|| parse_framework_name(text), ParsedName::Master),
    }
}

fn parse_master_number(text: &str) -> Option<usize> {
    let digits = text.strip_prefix("master")?;
    let plain = digits == "0" || !digits.starts_with(['0', '+']);
    digits.parse().ok().filter(|_| plain)
}

fn parse_framework_name(text: &str) -> ParsedName<'_> {
    if text == MARATHON || text == METRONOME {
        return ParsedName::Framework;
    }
    let (scope, path) = match text.strip_suffix(".slave") {
        Some(path) => (NameScope::Agent, path),
        None => (NameScope::Task, text),
    };
    if path == MARATHON {
        return ParsedName::EmptyNonTerminal;
    }
    if let Some(rest) = labels_below(path, MARATHON) {
        return parse_task_name(scope, rest);
    }
    if let Some(framework_path) = labels_below(text, INSTANCE) {
        return match labels_below(framework_path, MARATHON) {
            Some(rest) => ParsedName::Instance(rest),
            None if framework_path == MARATHON => ParsedName::EmptyNonTerminal,
            None => ParsedName::Unknown,
        };
    }
    match (labels_below(text, APP), labels_below(text, METRONOME)) {
        (Some(rest), _) => parse_task_name(NameScope::App, rest),
        (None, Some("_framework._tcp")) => ParsedName::FrameworkService(METRONOME),
        (None, Some("_tcp")) => ParsedName::EmptyNonTerminal,
        (None, Some(rest)) => ParsedName::Run(rest),
        (None, None) if [APP, INSTANCE].contains(&text) => ParsedName::EmptyNonTerminal,
        (None, None) => ParsedName::Unknown,
    }
}

/// Returns the labels in front of `parent`, if the name ends with it.
fn labels_below<'a>(name: &'a str, parent: &str) -> Option<&'a str> {
    name.strip_suffix(parent)?.strip_suffix('.')
}

fn parse_task_name(scope: NameScope, rest: &str) -> ParsedName<'_> {
    let services = [("_tcp", SrvProtocol::Tcp), ("_udp", SrvProtocol::Udp)];
    for (label, protocol) in services {
        if rest == label {
            return ParsedName::EmptyNonTerminal;
        }
        if let Some(inner) = labels_below(rest, label) {
            return parse_service_name(scope, protocol, inner);
        }
    }
    if rest.starts_with('_') { ParsedName::Unknown } else { ParsedName::Host(scope, rest) }
}

fn parse_service_name(scope: NameScope, protocol: SrvProtocol, inner: &str) -> ParsedName<'_> {
    if (scope, protocol, inner) == (NameScope::Task, SrvProtocol::Tcp, "_framework") {
        return ParsedName::FrameworkService(MARATHON);
    }
    let Some(named) = inner.strip_prefix('_') else {
        return ParsedName::AboveServices(scope, inner);
    };
    match named.find("._") {
        Some(dot) => {
            ParsedName::Service { scope, protocol, port: Some(&named[..dot]), label: &named[dot + 1..] }
        }
        None => ParsedName::Service { scope, protocol, port: None, label: inner },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service<'a>(
        scope: NameScope,
        protocol: SrvProtocol,
        port: Option<&'a str>,
        label: &'a str,
    ) -> ParsedName<'a> {
        ParsedName::Service { scope, protocol, port, label }
    }

    #[test]
    fn each_form_of_name_is_parsed() {
        use SrvProtocol::{Tcp, Udp};
        for (text, asked) in [
            ("", ParsedName::Apex),
            ("master", ParsedName::Masters),
            ("master0", ParsedName::Master(0)),
            ("master12", ParsedName::Master(12)),
            ("master01", ParsedName::Unknown),
            ("master+1", ParsedName::Unknown),
            ("marathon", ParsedName::Framework),
            ("marathon.slave", ParsedName::EmptyNonTerminal),
            ("_tcp.marathon", ParsedName::EmptyNonTerminal),
            ("_udp.marathon.slave", ParsedName::EmptyNonTerminal),
            ("web.marathon", ParsedName::Host(NameScope::Task, "web")),
            ("api.shop.marathon.slave", ParsedName::Host(NameScope::Agent, "api.shop")),
            ("slave.marathon", ParsedName::Host(NameScope::Task, "slave")),
            ("_web.marathon", ParsedName::Unknown),
            ("webmarathon", ParsedName::Unknown),
            ("web.chronos", ParsedName::Unknown),
            ("_web._tcp.marathon", service(NameScope::Task, Tcp, None, "_web")),
            ("_api.shop._udp.marathon.slave", service(NameScope::Agent, Udp, None, "_api.shop")),
            ("_http._api.shop._tcp.marathon", service(NameScope::Task, Tcp, Some("http"), "_api.shop")),
            ("shop._tcp.marathon", ParsedName::AboveServices(NameScope::Task, "shop")),
            ("app", ParsedName::EmptyNonTerminal),
            ("_tcp.app", ParsedName::EmptyNonTerminal),
            ("api.shop.app", ParsedName::Host(NameScope::App, "api.shop")),
            ("app.marathon", ParsedName::Host(NameScope::Task, "app")),
            ("web.app.slave", ParsedName::Unknown),
            ("_http._web._tcp.app", service(NameScope::App, Tcp, Some("http"), "_web")),
            ("metronome", ParsedName::Framework),
            ("1.report.metronome", ParsedName::Run("1.report")),
            ("metronome.marathon", ParsedName::Host(NameScope::Task, "metronome")),
            ("report.metronome.slave", ParsedName::Unknown),
            ("instance", ParsedName::EmptyNonTerminal),
            ("marathon.instance", ParsedName::EmptyNonTerminal),
            ("2.web.marathon.instance", ParsedName::Instance("2.web")),
            ("2.web.instance", ParsedName::Unknown),
            ("_framework._tcp.marathon", ParsedName::FrameworkService(MARATHON)),
            ("_framework._tcp.metronome", ParsedName::FrameworkService(METRONOME)),
            ("_tcp.metronome", ParsedName::EmptyNonTerminal),
            ("_leader._udp", ParsedName::LeaderService),
            ("_slave._tcp", ParsedName::AgentService),
            ("_slave._udp", ParsedName::Unknown),
        ] {
            assert_eq!(parse_name(text), asked, "{text}");
        }
    }

    #[test]
    fn names_become_lower_case_text_below_the_apex() {
        let apex = Name::from_ascii("dc.mesos.").unwrap();
        let text = |name: Name| labels_below_apex(&name, &apex);
        assert_eq!(
            text(Name::from_ascii("Web.MARATHON.Dc.mesos.").unwrap()).as_deref(),
            Some("web.marathon")
        );
        assert_eq!(
            text(Name::from_ascii("web.*.marathon.dc.mesos.").unwrap()).as_deref(),
            Some("web.marathon")
        );
        assert_eq!(text(apex.clone()).as_deref(), Some(""));
        assert_eq!(text(Name::from_ascii("mesos.").unwrap()), None);
        let odd = Name::from_labels([&b"a.b"[..], b"\xff", b"dc", b"mesos"]).unwrap();
        assert_eq!(text(odd).as_deref(), Some("a?b.?"));
    }
}
