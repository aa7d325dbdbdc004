//! Which certificates are issued, ordered and dropped when, and the waits after failures.

use base::ids::KeyId;
use keys::AuthorityRecord;

use super::*;

const HOST: &str = "shop.example.com";
const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

fn need(host: &str, secret: Option<&str>) -> CertificateNeed {
    CertificateNeed { host: host.to_owned(), app: id("/shop/web"), secret: secret.map(str::to_owned) }
}

fn acme() -> CertificateSource {
    CertificateSource::Acme { directory: LETS_ENCRYPT.to_owned() }
}

fn unvalidated() -> CertificateFault {
    CertificateFault::Unvalidated { detail: "404".to_owned() }
}

fn now(test: &TestState) -> Timestamp {
    Timestamp::from_millis(test.at)
}

fn change(test: &mut TestState, command: CertificateCommand) {
    assert_eq!(test.run(Command::Certificates(command)), Outcome::Done);
}

fn enable(test: &mut TestState, directory: &str) {
    let (email, ca) = ("ops@example.com".to_owned(), Some("roots".to_owned()));
    change(
        test,
        CertificateCommand::SetAcme(Some(AcmeSettings {
            email,
            directory: directory.to_owned(),
            ca,
            ..AcmeSettings::default()
        })),
    );
}

/// Stores a certificate for 90 days.
fn store(test: &mut TestState, host: &str, source: CertificateSource) {
    let (chain, obtained_at) = ("chain".to_owned(), now(test));
    let expires_at = obtained_at.plus_millis(90 * DAY);
    let certificate = ServerCertificate { source, chain, sealed_key: vec![1], obtained_at, expires_at };
    change(test, CertificateCommand::Store { host: host.into(), certificate });
}

fn order(test: &mut TestState, host: &str) {
    let challenge = Some(HttpChallenge { token: "token".to_owned(), key_authorization: "answer".to_owned() });
    let order = PendingOrder {
        url: format!("https://acme.test/{host}"),
        sealed_key: vec![2],
        challenge,
        dns_value: None,
    };
    change(
        test,
        CertificateCommand::SetOrder { directory: LETS_ENCRYPT.to_owned(), host: host.into(), order },
    );
}

fn fail(test: &mut TestState, source: CertificateSource, fault: CertificateFault) {
    change(test, CertificateCommand::Fail { host: HOST.into(), source, fault });
}

fn work(test: &TestState, needs: &[CertificateNeed]) -> Vec<CertificateWork> {
    test.state.certificate_work(needs, now(test)).into_iter().map(|(_, work)| work).collect()
}

/// Returns a cluster with ACME, in which [`HOST`] has a certificate of the local CA.
fn ordering() -> (TestState, [CertificateNeed; 1]) {
    let mut test = TestState::new(0);
    enable(&mut test, LETS_ENCRYPT);
    store(&mut test, HOST, CertificateSource::Local);
    (test, [need(HOST, None)])
}

/// Gives every stored field a value.
pub(super) fn use_certificates(test: &mut TestState) {
    let local_ca =
        AuthorityRecord { certificate: vec![3], key: KeyId([4; 16]), sealed_key: vec![5], links: vec![] };
    change(test, CertificateCommand::Reset { local_ca });
    enable(test, LETS_ENCRYPT);
    change(
        test,
        CertificateCommand::SetAccount { directory: LETS_ENCRYPT.to_owned(), sealed: Some(vec![6]) },
    );
    store(test, HOST, acme());
    fail(test, acme(), unvalidated());
    order(test, HOST);
    store(test, "gone.localhost", CertificateSource::Local);
    change(test, CertificateCommand::Forget { host: "gone.localhost".into(), certificate: true });
}

/// Has the authority postpone the order that [`use_certificates`] leaves.
pub(super) fn use_postponement(test: &mut TestState) {
    let until = now(test).plus_seconds(600);
    fail(test, acme(), CertificateFault::Postponed { detail: "busy".to_owned(), until, holds_all: true });
}

#[test]
fn only_a_public_name_is_ordered_and_only_once_acme_is_on() {
    let mut test = TestState::new(0);
    let hosts = [HOST, "web.localhost", "db.internal", "intranet", "10.0.0.1", "*.example.com"];
    let needs = hosts.map(|host| need(host, None));
    assert_eq!(work(&test, &needs), vec![CertificateWork::Issue; hosts.len()]);
    hosts.iter().for_each(|host| store(&mut test, host, CertificateSource::Local));
    assert_eq!(work(&test, &needs), []);
    let warnings = needs.each_ref().map(|need| test.state.certificate_status(need, now(&test)).warning);
    let (off, wildcard) = (Some(CertificateWarning::AcmeOff), Some(CertificateWarning::Wildcard));
    assert_eq!(warnings, [off, None, None, None, None, wildcard]);

    enable(&mut test, LETS_ENCRYPT);
    assert_eq!(test.state.certificate_work(&needs, now(&test)), [(Arc::from(HOST), CertificateWork::Order)]);
}

#[test]
fn a_certificate_is_renewed_after_two_thirds_of_its_life_or_for_another_directory() {
    let (mut test, needs) = ordering();
    store(&mut test, HOST, acme());
    test.advance(60 * DAY - 1);
    assert_eq!(work(&test, &needs), []);
    test.advance(1);
    assert_eq!(work(&test, &needs), [CertificateWork::Order]);
    for warning in [CertificateWarning::ExpiresSoon, CertificateWarning::Expired] {
        test.advance(15 * DAY);
        assert_eq!(test.state.certificate_status(&needs[0], now(&test)).warning, Some(warning));
    }
    store(&mut test, HOST, acme());
    enable(&mut test, "https://other.test/directory");
    assert_eq!(work(&test, &needs), [CertificateWork::Order]);
}

#[test]
fn failed_validations_stay_under_five_an_hour_and_end_at_one_a_day() {
    let (mut test, needs) = ordering();
    let mut attempts = Vec::new();
    for minute in 0..3 * 24 * 60 {
        if work(&test, &needs) == [CertificateWork::Order] {
            attempts.push(minute);
            order(&mut test, HOST);
            fail(&mut test, acme(), unvalidated());
            assert_eq!(test.state.certificates.hosts[HOST].order, None);
        }
        test.advance(MINUTE);
    }
    assert_eq!(attempts, [0, 1, 6, 21, 66, 186, 546, 1266, 2706, 4146]);
    enable(&mut test, LETS_ENCRYPT);
    assert_eq!(work(&test, &needs), [CertificateWork::Order], "the operator asks for another attempt");
}

#[test]
fn a_rate_limit_is_waited_out_even_if_the_route_or_acme_is_set_again() {
    let (mut test, needs) = ordering();
    let until = Some(now(&test).plus_millis(DAY));
    fail(&mut test, acme(), CertificateFault::RateLimited { detail: String::new(), until });
    enable(&mut test, LETS_ENCRYPT);
    test.advance(DAY - 1);
    assert_eq!((work(&test, &needs), work(&test, &[])), (vec![], vec![]));
    test.advance(1);
    assert_eq!(work(&test, &needs), [CertificateWork::Order]);
}

#[test]
fn a_postponed_order_is_continued_when_the_authority_says_and_may_hold_all_others() {
    for holds_all in [false, true] {
        let (mut test, [first]) = ordering();
        let needs = [first.clone(), CertificateNeed { host: "www.example.com".to_owned(), ..first }];
        let served = test.state.certificates.hosts[HOST].certificate.clone().unwrap();
        change(&mut test, CertificateCommand::Store { host: "www.example.com".into(), certificate: served });
        order(&mut test, HOST);
        let until = now(&test).plus_seconds(600);
        fail(&mut test, acme(), CertificateFault::Postponed { detail: String::new(), until, holds_all });
        test.advance(599_000);
        assert_eq!(work(&test, &needs).len(), usize::from(!holds_all));
        test.advance(1_000);
        assert_eq!(work(&test, &needs), [CertificateWork::Order, CertificateWork::Order]);
        assert!(test.state.certificates.hosts[HOST].order.is_some());
    }
}

#[test]
fn an_order_outlives_a_network_failure_but_not_acme() {
    let (mut test, needs) = ordering();
    order(&mut test, HOST);
    fail(&mut test, acme(), CertificateFault::Unreachable { detail: String::new() });
    test.advance(5_000);
    assert!(test.state.certificates.hosts[HOST].order.is_some());
    assert_eq!(work(&test, &needs), [CertificateWork::Order]);
    change(&mut test, CertificateCommand::SetAcme(None));
    order(&mut test, HOST);
    assert_eq!(test.state.certificates.hosts[HOST].order, None);
    assert_eq!(work(&test, &needs), [CertificateWork::Abandon]);
}

#[test]
fn new_orders_pause_before_the_authority_would_refuse_them() {
    let (mut test, needs) = ordering();
    (0..250).for_each(|number| order(&mut test, &format!("{number}.example.com")));
    assert!(!work(&test, &needs).contains(&CertificateWork::Order));
    test.advance(36_000);
    assert!(work(&test, &needs).contains(&CertificateWork::Order));
}

#[test]
fn without_a_route_only_a_certificate_of_an_authority_is_kept_until_it_expires() {
    let (mut test, _) = ordering();
    assert_eq!(work(&test, &[]), [CertificateWork::Remove]);
    store(&mut test, HOST, acme());
    assert_eq!(work(&test, &[]), []);
    test.advance(90 * DAY);
    assert_eq!(work(&test, &[]), [CertificateWork::Remove]);
}

#[test]
fn a_bad_value_of_a_secret_leaves_the_last_certificate_in_use_and_its_removal_does_not() {
    let (mut test, _) = ordering();
    let (name, needs) = ("shop/TLS", [need(HOST, Some("shop/TLS"))]);
    let source = |changed_at| CertificateSource::Secret { name: name.to_owned(), changed_at };
    let put = |test: &mut TestState| {
        test.advance(1);
        let sealed = test.state.index.to_be_bytes().to_vec();
        let secret = SecretRecord { sealed, ..Default::default() };
        test.run(Command::Access(AccessCommand::PutSecret { name: name.into(), secret }));
        let wanted = source(Some(now(test)));
        assert_eq!(work(test, &needs), [CertificateWork::Import(wanted.clone())]);
        wanted
    };
    let good = put(&mut test);
    store(&mut test, HOST, good.clone());
    let bad = put(&mut test);
    fail(&mut test, bad, CertificateFault::BadSecret { name: name.to_owned(), detail: String::new() });
    assert_eq!(work(&test, &needs), []);
    let status = test.state.certificate_status(&needs[0], now(&test));
    assert_eq!((status.source, status.failure.map(|failure| failure.retry_at)), (Some(good), Some(None)));

    let other_group = [CertificateNeed { app: id("/blog/web"), ..needs[0].clone() }];
    assert_eq!(work(&test, &other_group), [CertificateWork::Import(source(None))]);
    test.run(Command::Access(AccessCommand::RemoveSecret { name: name.into() }));
    fail(&mut test, source(None), CertificateFault::NoSecret { name: name.to_owned() });
    assert_eq!(work(&test, &needs), [CertificateWork::Issue]);
}

/// Gives the fields of 0.5 a value.
pub(super) fn use_dns_job_and_proxies(test: &mut TestState) {
    let settings = AcmeSettings {
        dns_job: base::ids::JobId::parse("acme.dns").ok(),
        dns_zones: vec!["corp.internal".to_owned()],
        binding: Some(crate::AccountBinding { key_id: "team".to_owned(), sealed_key: vec![7] }),
        ..test.state.certificates.acme.clone().unwrap().settings
    };
    change(test, CertificateCommand::SetAcme(Some(settings)));
    change(
        test,
        CertificateCommand::SetAccount { directory: LETS_ENCRYPT.to_owned(), sealed: Some(vec![6]) },
    );
    order(test, HOST);
    let record = test.state.certificates.hosts[HOST].clone();
    let order = PendingOrder { dns_value: Some("value".to_owned()), ..record.order.clone().unwrap() };
    change(
        test,
        CertificateCommand::SetOrder { directory: LETS_ENCRYPT.to_owned(), host: HOST.into(), order },
    );
    let obtained_at = record.certificate.as_ref().unwrap().obtained_at;
    change(
        test,
        CertificateCommand::PlanRenewal { host: HOST.into(), obtained_at, at: obtained_at.plus_millis(DAY) },
    );
    let networks = vec!["10.0.0.0/8".parse().unwrap()];
    let settings = crate::IngressSettings {
        front: routes::FrontProxies { trusted: networks.clone(), proxy_protocol: networks },
        public_addresses: vec![[192, 0, 2, 1].into()],
        api_host: Some("gantry.example.com".to_owned()),
        hook_job: None,
    };
    change(test, CertificateCommand::SetIngress(settings));
}

#[test]
fn a_dns_job_gets_wildcards_and_private_names_only_in_its_zones() {
    let (mut test, _) = ordering();
    use_dns_job_and_proxies(&mut test);
    for (host, is_ordered) in [
        ("*.corp.internal", true),
        ("corp.internal", true),
        ("acorp.internal", false),
        ("*.example.com", false),
    ] {
        store(&mut test, host, CertificateSource::Local);
        assert_eq!(work(&test, &[need(host, None)]).contains(&CertificateWork::Order), is_ordered, "{host}");
    }
}

#[test]
fn a_suggested_window_moves_the_renewal_but_not_to_the_expiry() {
    for (suggested_day, day) in [(10, 10), (65, 65), (400, 71)] {
        let (mut test, needs) = ordering();
        store(&mut test, HOST, acme());
        let certificate = test.state.certificates.hosts[HOST].certificate.clone().unwrap();
        let obtained_at = certificate.obtained_at;
        let start = obtained_at.plus_millis(suggested_day * DAY);
        assert_eq!(certificate.renewal_time(start, obtained_at), None);
        let at = certificate.renewal_time(start, start.plus_millis(DAY)).unwrap();
        change(&mut test, CertificateCommand::PlanRenewal { host: HOST.into(), obtained_at, at });
        test.advance(day * DAY - 1);
        assert_eq!(work(&test, &needs), []);
        test.advance(DAY + 1);
        assert_eq!(work(&test, &needs), [CertificateWork::Order]);
        store(&mut test, HOST, acme());
        change(&mut test, CertificateCommand::PlanRenewal { host: HOST.into(), obtained_at, at });
        assert_eq!(work(&test, &needs), []);
    }
}
